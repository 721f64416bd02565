"""The steps of docs/tiered.md, as they are written, against SeaweedFS behind TLS."""

import asyncio
import os
import re
import ssl
import subprocess
import threading
from contextlib import closing, suppress

import pytest
from harness import s3
from harness.broker import Flowstone
from harness.certificates import Authority
from harness.cluster import CLUSTER_ID
from harness.command import PATIENT, Command
from harness.places import FLOWSTONE, REPO
from harness.tiered import finding
from harness.until import until


def with_tls(port, identity):
    """The port of a TLS server that passes all bytes on."""

    async def copy(reader, writer):
        with suppress(OSError), closing(writer):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def serve(requests, client):
        responses, server = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(requests, server), copy(responses, client))

    context, loop = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), asyncio.new_event_loop()
    context.load_cert_chain(identity.certificate, identity.key)
    listener = loop.run_until_complete(asyncio.start_server(serve, "127.0.0.1", 0, ssl=context))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return listener.sockets[0].getsockname()[1]


@pytest.mark.whole
def test_the_page_leads_from_a_bucket_to_a_tiered_topic(seaweed, new_broker):
    broker = new_broker(Flowstone, properties=True)
    folder, flowstone = broker.folder, Command(broker.bootstrap, *PATIENT)
    authority = Authority(folder / "ca")
    endpoint = f"url=https://127.0.0.1:{with_tls(seaweed.port, authority.sign('s3', '/CN=s3', 'IP:127.0.0.1'))}"
    page = (REPO / "docs/tiered.md").read_text().replace("/etc/flowstone", str(folder)).replace("name=history", f"name={s3.BUCKET}")
    page, endpoints = re.subn(r"url=\S+", endpoint, page.replace("= KEY", f"= {s3.ACCESS_KEY}"))
    assert endpoints == 1
    settings, (credentials,), (keys, produce, read, existing, monitor) = (re.findall(rf"```{it}\n(.*?)```", page, re.S) for it in ("properties", "ini", "sh"))

    def run(lines):
        variables = {"PATH": f"{FLOWSTONE.parent}:{os.environ['PATH']}", "FLOWSTONE_BOOTSTRAP": broker.bootstrap}
        done = subprocess.run(["sh", "-ec", lines], env=os.environ | variables, capture_output=True, text=True, check=False)
        print(lines, done.stdout, done.stderr, sep="")
        assert done.returncode == 0
        return done.stdout

    broker.properties.write_text("".join([broker.properties.read_text(), *settings, f"flowstone.tiered.s3.ca.location={authority.certificate}\n"]))
    (folder / "s3.credentials").write_text(credentials)
    run(f"{keys}flowstone format --standalone -t {CLUSTER_ID} -c {broker.properties}\nflowstone info -c {broker.properties}\n")
    broker.start()
    run(produce)
    until(lambda: "SignatureDoesNotMatch" in finding(flowstone, "tiered store")["found"], pause=1)
    (folder / "s3.credentials").write_text(credentials.replace("SECRET", s3.SECRET_KEY))
    until(lambda: flowstone("topics describe trial")[0]["partitions"][0]["local_start"], pause=1)
    assert re.search(r"LOCAL START.*\n0{999}1\n$", run(read), re.S)
    flowstone("topics create orders")
    run(existing + monitor)
    for configs in re.findall(r"\| `(remote\.\S+=\S+ .*)` \|", page):
        flowstone(f"configs set --topic trial {configs}")
    until(lambda: flowstone("topics describe trial")[0]["partitions"][0]["start"], pause=1)
    assert s3.SECRET_KEY not in broker.log.read_text()
