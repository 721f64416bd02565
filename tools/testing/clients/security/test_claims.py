"""ACLs for the groups in OAuth tokens, on a broker and on the controller that it passes requests to."""

import time
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import KafkaError, Producer
from confluent_kafka.admin import AclBinding, AclOperation, AclPermissionType, AdminClient, NewTopic, ResourcePatternType, ResourceType
from harness.issuer import encoded
from harness.logins import AUTHORIZER, ON_KAFKA, broker_with_controller, of_both
from harness.until import until

LOGIN = 'org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="nodes";'
DENIED = KafkaError.TOPIC_AUTHORIZATION_FAILED


def codes(admin: AdminClient, futures: list[Future[Any]]) -> list[int]:
    until(lambda: admin.poll(0.05) is None or all(future.done() for future in futures), 60, "the answers")
    return [error.args[0].code() if (error := future.exception()) else 0 for future in futures]


@pytest.mark.skipif(ON_KAFKA, reason="Apache Kafka makes no principals of claims")
def test_groups_allow_and_deny(tmp_path: Path) -> None:
    keys = {"super.users": "User:nodes;Group:admins", "flowstone.claims.principals": "Group:groups"}
    with broker_with_controller(tmp_path, of_both("OAUTHBEARER", {"sasl.jaas.config": LOGIN}) | AUTHORIZER | keys) as node:

        def settings(*groups: str) -> dict[str, Any]:
            ends = int(time.time()) + 600
            token = f"{encoded({'alg': 'none'})}.{encoded({'sub': 'anna', 'exp': ends, 'groups': groups})}."
            login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", "oauth_cb": lambda _: (token, ends)}
            return {"bootstrap.servers": node.bootstrap, "log_level": 0, **login}

        def create(topics: list[str], *groups: str) -> list[int]:
            admin = AdminClient(settings(*groups))
            return codes(admin, list(admin.create_topics([NewTopic(topic, 1, 1) for topic in topics]).values()))

        def write(topic: str, *groups: str) -> int:
            found: list[int] = []
            producer = Producer(settings(*groups))
            producer.produce(topic, b"1", on_delivery=lambda error, _: found.append(error.code() if error else 0))
            assert producer.flush(60) == 0
            return found[0]

        allow, deny = AclPermissionType.ALLOW, AclPermissionType.DENY
        rules = [("own", "User:anna", allow), ("own", "Group:guests", deny), ("bills", "Group:billing", allow)]
        acls = [AclBinding(ResourceType.TOPIC, prefix, ResourcePatternType.PREFIXED, who, "*", AclOperation.ALL, how) for prefix, who, how in rules]
        admin = AdminClient(settings("admins"))
        assert codes(admin, list(admin.create_acls(acls).values())) == [0, 0, 0]
        assert create(["own-1", "bills-1", "other"], "billing") == [0, 0, DENIED]
        until(lambda: write("bills-1", "billing") == 0, 60, "the ACLs on the broker")
        assert [write("bills-1"), write("own-1"), write("own-1", "guests")] == [DENIED, 0, DENIED]
        assert create(["own-2", "bills-2"], "billing", "guests") == [DENIED, DENIED], "the broker refuses the whole request"
