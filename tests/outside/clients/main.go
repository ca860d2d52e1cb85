// Sends each sample of the showroom back through a generated client. The argument is the gateway's URL.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"

	client "generated"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	configuration := client.NewConfiguration()
	configuration.Servers = client.ServerConfigurations{{URL: os.Args[1]}}
	api := client.NewAPIClient(configuration).DefaultAPI
	ctx := context.Background()

	for index := int64(0); index < 2; index++ {
		sample, _, err := api.Read(ctx).ReadArguments(client.ReadArguments{Index: index}).Execute()
		check(err)
		text, err := json.Marshal(sample)
		check(err)
		arguments := client.CompareArguments{Index: index}
		check(json.Unmarshal(text, &arguments.Sample))
		changed, _, err := api.Compare(ctx).CompareArguments(arguments).Execute()
		check(err)
		fmt.Println("changed", changed)
	}

	balance, _, err := api.Balance(ctx).Execute()
	check(err)
	check(json.Unmarshal([]byte(balance), &balance)) // the client does not decode a result that is a string
	fmt.Println("balance", balance)

	_, _, err = api.Read(ctx).ReadArguments(client.ReadArguments{Index: 2}).Execute()
	failure := err.(*client.GenericOpenAPIError).Model().(client.Failure)
	fmt.Println("refused", failure.Code)
}
