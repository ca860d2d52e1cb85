"""The sentences that users read for the refusals of version 2 and later.

No result depends on this module, so any release may reword a sentence.  A sentence may use the fields of its refusal.
"""

import json
from contextlib import suppress
from typing import Final

from bft.rules.messages import MARK, OWN_TEXT_MARK
from bft.rules.refusals import RefusalKind

SENTENCES: Final = {
    # --- any service
    RefusalKind.INTERNAL: "the service failed: see the log of a replica for the exception",
    RefusalKind.TOO_DEEP: "the service recursed more than {depth_max} calls deep: send less deeply nested input",
    RefusalKind.TOO_MUCH_WORK: "the operation reads or writes too much: divide it into smaller operations",
    RefusalKind.RESULT_TOO_LARGE: "a result must be at most {bytes_max} bytes",
    RefusalKind.NO_QUERIES: "this service does not answer queries",
    RefusalKind.SUSPENDED: "the members have suspended {name} in the policy",
    RefusalKind.STORE_KEY_LENGTH: "a key must be 1 to {bytes_max} bytes long",
    RefusalKind.STORE_VALUE_LENGTH: "a value must be at most {bytes_max} bytes",
    RefusalKind.STORE_FULL: "the store is full: delete something, or raise its limit in the policy",
    RefusalKind.QUOTA_EXCEEDED: "the quota of {prefix} is {limit} {unit}, and this would make it {used}",
    # --- rights
    RefusalKind.ROLE_MISSING: "{name} does not have the role {role}",
    RefusalKind.ROLES_DISABLED: "this operation requires the role {role}, but access control is disabled",
    RefusalKind.KEY_DENIED: "{name} has no right to {access} {key}",
    RefusalKind.ALL_KEYS_DENIED: "{name} has no right to {access} all keys",
    RefusalKind.LAST_KEYS_DENIED: "{name} has no right to {access} {start} and all keys after it",
    RefusalKind.PREFIX_DENIED: "{name} has no right to {access} all keys that begin with {prefix}",
    RefusalKind.RANGE_DENIED: "{name} has no right to {access} the keys from {start} to {end}",
    RefusalKind.LEASE_KEYS_DENIED: "{name} has no right to {access} all keys of lease {lease}",
    RefusalKind.LEASE_OF_ANOTHER: "lease {lease} does not belong to {name}",
    # --- events and watches
    RefusalKind.EVENT_TOO_LARGE: (
        "an event's topic and tenant must be at most {topic_bytes_max} bytes, and its data at most {data_bytes_max}"
    ),
    RefusalKind.TENANT_EVENTS_FULL: (
        "{tenant} may hold {bytes_max} bytes of events, which are kept for {seconds} s: try again later"
    ),
    RefusalKind.SERVICE_EVENTS_FULL: (
        "the service may hold {bytes_max} bytes of events, which are kept for {seconds} s: try again later"
    ),
    RefusalKind.SUBSCRIPTION_MALFORMED: "a subscription must be two offsets and a prefix of up to {bytes_max} bytes",
    RefusalKind.ALL_TOPICS_DENIED: "the service does not let {name} subscribe to all topics",
    RefusalKind.TOPICS_DENIED: "the service does not let {name} subscribe to the topics that begin with {prefix}",
    RefusalKind.TOO_MANY_WATCHES: "this tenant has reached its limit of watches: close some, or try again later",
    # --- the key-value service
    RefusalKind.OPERATION_MALFORMED: "not a valid operation of the key-value service",
    RefusalKind.QUERY_WRITES: "a query of the key-value service cannot write",
    RefusalKind.KEY_LENGTH: "a key must be 1 to {bytes_max} bytes long, got {length}",
    RefusalKind.VALUE_LENGTH: "a value must be at most {bytes_max} bytes, got {length}",
    RefusalKind.PUT_AMBIGUOUS: "a put must either specify a value or keep it, and may have only one ttl or lease",
    RefusalKind.KEY_MISSING: "cannot keep the value or the lease of a key that does not exist",
    RefusalKind.REVISION_TOO_LARGE: "the operation changes too much: divide it into smaller operations",
    RefusalKind.FUTURE_REVISION: "revision {revision} is in the future: the store is at {current}",
    RefusalKind.COMPACTED: "revision {revision} is compacted: the oldest revision is {oldest}",
    RefusalKind.REVISION_LOST: "revision {revision} was lost when the cluster was restored from a backup: read again",
    RefusalKind.HISTORY_FULL: "{tenant} writes faster than old history is removed: try again",
    RefusalKind.ALARM_SET: "an alarm is set: clear it with `etcdctl alarm disarm`",
    RefusalKind.TOO_MANY_ALARMS: "at most {alarms_max} alarms can be set at a time",
    RefusalKind.TXN_TOO_DEEP: "transactions can be nested at most {depth_max} deep",
    RefusalKind.TXN_UNUSED: "no branch refers to one of the nested transactions",
    RefusalKind.TXN_MISSING: "a branch refers to a nested transaction that is missing",
    RefusalKind.TXN_OPERAND: "a value must be compared with bytes or nil, and anything else with a number",
    RefusalKind.TXN_RESULT_TOO_LARGE: "a transaction can read at most {bytes_max} bytes",
    RefusalKind.TTL_RANGE: "a ttl must be between 1 and {ns_max} ns",
    RefusalKind.LEASE_MISSING: "there is no lease {lease}, or it is over",
    RefusalKind.LEASE_ZERO: "a lease's number must not be 0",
    RefusalKind.LEASE_EXISTS: "lease {lease} already exists, or its keys are still being removed",
    RefusalKind.TOO_MANY_LEASES: "{tenant} has {held} leases, and may have {leases_max}: revoke some",
    RefusalKind.IMPORTING: "the store is being imported: wait, or run `bft etcd import` again",
    RefusalKind.IMPORT_NOT_EMPTY: "an import requires a store that was never written: found a new cluster",
    RefusalKind.IMPORT_NOT_BEGUN: "no import of revision {revision} is in progress",
    RefusalKind.IMPORTED_KEY_INVALID: "an imported key occurs twice, or has impossible revisions",
    RefusalKind.IMPORTED_LEASE_MISSING: "an imported key has a lease that was not imported",
    RefusalKind.IMPORTED_REVISION_FULL: "too many imported keys have the same revision",
    # --- admin commands and their proposals
    RefusalKind.NOT_ADMINISTRATOR: "{name} is a plain client, and this request requires an admin certificate",
    RefusalKind.REVOCATIONS_NOT_SIGNED: "no CA of {member} signed this list of revoked certificates",
    RefusalKind.DECISION_MALFORMED: "not a valid request about proposals",
    RefusalKind.DECISION_NOT_SIGNED: "this was not signed with the administrator's key that {member} has in this epoch",
    RefusalKind.COMMAND_INVALID: (
        "a proposal must be an admin command of at most {kib_max} KiB that the version in force supports"
    ),
    RefusalKind.PROPOSAL_TIMES: "a proposal must be open now, and for at most {days_max} days",
    RefusalKind.REASON_TOO_LONG: "a reason must be at most {bytes_max} bytes",
    RefusalKind.POLICY_BESIDE_INVALID: "only a change of members can also change the policy, by at most {kib_max} KiB",
    RefusalKind.RECONFIGURING: "a change of members is in progress: try again in a moment",
    RefusalKind.PROPOSAL_MISSING: "there is no such proposal, or it has been removed",
    RefusalKind.PROPOSAL_CLOSED: "the proposal of {member} is already closed",
    RefusalKind.PROPOSAL_EXPIRED: "the proposal of {member} has expired: propose it again",
    RefusalKind.PROPOSAL_OVERTAKEN: "a later proposal of {member} was ordered first: propose it again",
    RefusalKind.TOO_MANY_PROPOSALS: "{member} has {count} open proposals: withdraw one, or wait until one is closed",
    RefusalKind.VOTED_AGAINST: "{member} has voted against it, which is final: propose it again",
    RefusalKind.WITHDRAWN: "the proposer withdrew the proposal",
    RefusalKind.REJECTED: "too many members voted against it",
    RefusalKind.VOID_AFTER_EPOCH: "the members or their keys changed before it was approved: propose it again",
    RefusalKind.VOID_AFTER_POLICY: "another proposal has changed the policy: review it, and propose again",
    RefusalKind.VOID_AFTER_UPGRADE: "another proposal has changed the version: review it, and propose again",
    # --- upgrades and settings
    RefusalKind.UPGRADE_MALFORMED: 'an upgrade must specify two versions, such as "2.1", and the digest of the code',
    RefusalKind.UPGRADE_NOT_NEXT: "cannot upgrade from version {current} to {wanted}: a number rises by one at a time",
    RefusalKind.UPGRADE_PENDING: "the upgrade to {versions} was ordered first",
    RefusalKind.UPGRADE_NEEDS_RELEASE: "this service is upgraded by approving a release: use a newer `bft`",
    RefusalKind.RELEASE_MALFORMED: "not a valid release, or not a valid proposal of one",
    RefusalKind.RELEASE_NOT_BOUND: "this cluster has no release to replace: its service is built in",
    RefusalKind.RELEASE_NOT_PUBLISHED: "the release {code} must be published in the journal before it is proposed",
    RefusalKind.RELEASE_IN_FORCE: "the release {code} is already in force",
    RefusalKind.RELEASE_VERSIONS: "a release cannot lead from version {current} to {wanted}",
    RefusalKind.SETTINGS_MALFORMED: "settings must be written as key=number, each key once and in order",
    RefusalKind.SETTINGS_EMPTY: "the command specifies no setting",
    RefusalKind.SETTING_UNKNOWN: "{key} cannot be changed: expected {choices}",
    RefusalKind.SETTING_RANGE: "{key} must be from {floor} to {ceiling}",
    # --- the policy
    RefusalKind.POLICY_CHANGED: "the policy has changed in the meantime: review it, and propose again",
    RefusalKind.POLICY_CHANGE_MALFORMED: "not a valid change of the policy",
    RefusalKind.POLICY_CHANGE_INEXACT: "the change removes a rule that is missing, or adds one that already exists",
    RefusalKind.POLICY_LIMIT_TWICE: "the store can have only one limit, and a prefix only one quota",
    RefusalKind.POLICY_TOO_LARGE: "a policy can have at most {quotas_max} quotas, and must be at most {mib_max} MiB",
    RefusalKind.POLICY_ROLE_MISSING: "there is no role {role}",
    RefusalKind.RULE_STORE_LIMIT: "the store's limit must be from 1 B to 1 TiB",
    RefusalKind.RULE_ROLE: "a role's name must be 1 to 64 ASCII characters without a space, and root is built in",
    RefusalKind.RULE_GRANTED_ROLE: "a role's name must be 1 to 64 ASCII characters without a space",
    RefusalKind.RULE_RANGE: "a range must begin before it ends, and a key must be at most 4096 bytes",
    RefusalKind.RULE_GRANTEE: (
        'a grant is to a client, as "north/alice", or to all of north, as "north/*"; the clients of owner have no '
        "prefix"
    ),
    RefusalKind.RULE_SUSPENSION: "the name of a suspended operation must be 1 to 64 of A-Z a-z 0-9 _",
    RefusalKind.RULE_QUOTA: "a quota must have a size, a number of keys, or both, each less than 2^63",
    # --- changes of the members
    RefusalKind.CHANGE_MALFORMED: "not a valid change of the members",
    RefusalKind.MEMBER_MISSING: "{member} is not a member",
    RefusalKind.MEMBER_TWICE: "two members have the same name",
    RefusalKind.CLUSTER_SIZE: "a cluster can have at most {members_max} members, and 1 to {replicas_max} replicas",
    RefusalKind.THRESHOLD_RANGE: "the threshold must be from 1 to the number of members, {members}",
    RefusalKind.REPLICA_WITHOUT_MEMBER: "replica {replica} does not belong to a member",
    RefusalKind.FIRST_PRIMARY: "replica {replica} cannot be the first primary of the next epoch",
    RefusalKind.TOO_FEW_STAY: "only {staying} replicas stay, which is not a quorum of {replicas}: change fewer at once",
    RefusalKind.TOO_MANY_LEAVE: (
        "{leaving} of {replicas} replicas leave, and may have the only copies of the state: remove fewer at once"
    ),
    RefusalKind.PUBLIC_KEY_TWICE: "a key occurs twice: each replica, CA and administrator needs its own",
    RefusalKind.PUBLIC_KEY_NOT_HELD: "the card does not prove that {member} holds the key {key}, or lists it twice",
    RefusalKind.PUBLIC_KEY_RETIRED: (
        "the card of {member} has a key that this cluster has retired: {member} must create a card with new keys"
    ),
    RefusalKind.CA_OF_ANOTHER: "a CA on the card of {member} is the CA of {other}",
    RefusalKind.CARD_OF_ANOTHER: (
        "this may be an old card of {member}: {member} must propose it, or create a card with new keys"
    ),
    RefusalKind.CARD_MALFORMED: "not a valid card",
    RefusalKind.CARD_TOO_LARGE: "a card must be at most {bytes_max} bytes",
    RefusalKind.CARD_NOT_SIGNED: "the administrator's key on the card did not sign the card",
    RefusalKind.CARD_DATE: "the card's date is not between 1970 and 2262",
    RefusalKind.CARD_PROOF: "the proof of a replica's key on the card is not a signature",
    RefusalKind.CARD_ADDRESS: "an address on the card has no valid host or no port",
}
_KINDS: Final = {MARK + kind.lower_name: kind for kind in RefusalKind}


def sentence_for(code: str, message: str) -> str:
    """Return the text to show for the message in a result, which may be any text.

    A message that is not a known name with its fields is returned as it is: a text of version 1, a service's own text,
    or a refusal of a later release.
    """
    if message.startswith(OWN_TEXT_MARK + MARK):
        return message.removeprefix(OWN_TEXT_MARK)
    head, _, encoded = message.partition(" ")
    kind = _KINDS.get(head)
    if kind is not None and kind.code == code:
        with suppress(ValueError, KeyError, RecursionError):
            fields = json.loads(encoded or "{}")
            if type(fields) is dict and all(type(value) in (int, str) for value in fields.values()):
                sentence = SENTENCES[kind].format_map(fields)
                sentence.encode()  # raises for a lone surrogate
                return sentence
    return message
