// Sends each sample of the showroom back through a generated client. The argument is the gateway's URL.

import com.fasterxml.jackson.annotation.JsonInclude;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.DefaultApi;
import org.openapitools.client.model.*;

public class Main {
    public static void main(String[] words) throws Exception {
        var client = new ApiClient();
        client.updateBaseUri(words[0]);
        // Otherwise the client omits an optional field that is null, and the field gets its default.
        var json = client.getObjectMapper().setSerializationInclusion(JsonInclude.Include.ALWAYS);
        var api = new DefaultApi(client.setObjectMapper(json));

        for (long index = 0; index < 2; index++) {
            Sample sample = api.read(new ReadArguments().index(index), null);
            SampleInput input = json.readValue(json.writeValueAsString(sample), SampleInput.class);
            System.out.println("changed " + api.compare(new CompareArguments().index(index).sample(input)));
        }

        System.out.println("balance " + api.balance(null, null));

        try {
            api.read(new ReadArguments().index(2L), null);
        } catch (ApiException error) {
            String code = json.readValue(error.getResponseBody(), Failure.class).getCode();
            System.out.println("refused " + code);
        }
    }
}
