"""`flowstone mirror keygen`, and `flowstone consume --decrypt` with a schema registry of the test's own."""

import base64
import json

from harness.batch import varint
from harness.command import Command
from harness.registry import USER_INFO, Registry

KEY = "key.0000002a = AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=\n"
# `"text"`, encrypted with KEY for the path a.b of the topic `orders`.
ENCRYPTED = "fs1.0000002a.AAECAwQFBgcICQoLDA0ODwABAgMEBQYHCAkKCwY8WIctKdBV7-Vvz3vb0dGdqmqSODg"
SCHEMAS = {
    "/schemas/ids/7": {
        "schema": json.dumps({"type": "record", "name": "Order", "fields": [{"name": "a", "type": "Inner"}]}),
        "references": [{"name": "Inner", "subject": "shop/inner", "version": 2}],
    },
    "/subjects/shop%2Finner/versions/2": {"schema": json.dumps({"type": "record", "name": "Inner", "fields": [{"name": "b", "type": "string"}]})},
}


def test_keygen_never_loses_a_key(tmp_path):
    command, file = Command(None), tmp_path / "keys"
    command(f"mirror keygen {file}")
    first = file.read_text()
    assert file.stat().st_mode & 0o777 == 0o600
    assert "--rotate" in command.fails(f"mirror keygen {file}", 2)
    file.chmod(0o640)
    new = command(f"mirror keygen {file} --rotate")["key_id"]
    assert file.read_text().startswith(f"{first}key.{new} = ")
    assert (file.stat().st_mode & 0o777, list(tmp_path.iterdir())) == (0o640, [file])


def test_fields_are_decrypted_and_one_that_does_not_open_hides_no_other(broker, name, tmp_path):
    command, topic = Command(broker.bootstrap, "--timeout", "60s"), f"{name}.orders"
    keys, settings = tmp_path / "keys", tmp_path / "client.properties"
    keys.write_text(KEY)
    moved = json.dumps({"elsewhere": ENCRYPTED})
    avro = b"\0\0\0\0\7" + varint(len(ENCRYPTED)) + ENCRYPTED.encode()
    records = [moved.encode(), json.dumps({"a": {"b": ENCRYPTED}}).encode(), avro]
    command(f"topics create {topic} -p 1")
    command.run(f"produce {topic} -f json", "".join(json.dumps({"value_base64": base64.b64encode(value).decode()}) + "\n" for value in records))
    line = f"consume {topic} --from beginning --exit --decrypt {keys} --command-config {settings}"
    with Registry(SCHEMAS) as registry:
        url = f"schema.registry.url={registry.url}\n"
        settings.write_text(url)
        assert "HTTP status 401" in command.fails(line, 1)
        settings.write_text(f"{url}schema.registry.basic.auth.user.info={USER_INFO}\n")
        done = command.run(line)
    assert done.stdout.split("\n") == [moved, '{"a":{"b":"text"}}', '\0\0\0\0\7\x0c"text"', ""]
    assert (done.returncode, "offset 0: a field cannot be decrypted" in done.stderr) == (1, True)
