"""An MIT Kerberos KDC on loopback, with all its files in one folder."""

import os
import socket
import subprocess
from pathlib import Path

from harness.places import free_port

REALM = "EXAMPLE.COM"


class Kdc:
    """Programs use it if they have `environment`."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True)
        self.folder, self.port = folder, free_port()
        config = folder / "krb5.conf"
        config.write_text(
            f"[libdefaults]\ndefault_realm = {REALM}\ndns_lookup_kdc = false\ndns_lookup_realm = false\n"
            'dns_canonicalize_hostname = false\nrdns = false\nqualify_shortname = ""\nudp_preference_limit = 1\n'
            f"[kdcdefaults]\nkdc_listen = 127.0.0.1:{self.port}\nkdc_tcp_listen = 127.0.0.1:{self.port}\n"
            f"[realms]\n{REALM} = {{\nkdc = 127.0.0.1:{self.port}\ndatabase_name = {folder}/principals\nkey_stash_file = {folder}/stash\n}}\n"
            f"[logging]\nkdc = FILE:{folder}/kdc.log\n"
        )
        self.environment = {
            "KRB5_CONFIG": str(config),
            "KRB5_KDC_PROFILE": str(config),
            "KRB5CCNAME": f"FILE:{folder}/tickets",
            "KRB5RCACHEDIR": str(folder),
            "JAVA_TOOL_OPTIONS": f"-Djava.security.krb5.conf={config}",
        }
        self.run("/usr/sbin/kdb5_util", "create", "-s", "-P", "master password")
        self.process = subprocess.Popen(["/usr/sbin/krb5kdc", "-n"], env=os.environ | self.environment, stderr=subprocess.DEVNULL)

    def run(self, *words: str) -> None:
        subprocess.run(words, env=os.environ | self.environment, check=True, capture_output=True, timeout=60)

    def listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def keytab(self, principal: str) -> Path:
        """The keytab of a principal, which is added if it is new."""
        file = self.folder / f"{principal.replace('/', '-')}.keytab"
        if not file.exists():
            self.run("/usr/sbin/kadmin.local", "addprinc", "-randkey", principal)
            self.run("/usr/sbin/kadmin.local", "ktadd", "-k", str(file), principal)
        return file

    def jaas(self, principal: str) -> str:
        options = f'useKeyTab=true storeKey=true keyTab="{self.keytab(principal)}" principal="{principal}@{REALM}"'
        return f"com.sun.security.auth.module.Krb5LoginModule required {options};"

    def close(self) -> None:
        self.process.terminate()
        self.process.wait(30)
