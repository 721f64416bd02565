"""Decides whether a playbook may change a host, and what it must ask first. Nothing is changed on any host unless all hosts pass.

Each function yields sentences for the operator. `plan` collects what the tasks need.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any

from . import files, grants, properties
from .certificates import expires_within
from .cluster import Cluster, Member
from .node_config import NodeConfig

# The playbooks that bring the nodes to the state of the inventory.
APPLYING = ("install", "configure", "add_node")
# Beside an unreachable host, no waiting lets can-stop pass. This time covers the restart of the node before.
SHORT_WAIT_SECONDS = 30
FIXED_KEYS = ("node.id", "broker.id", "process.roles", "log.dirs", "log.dir", "metadata.log.dir")
FIXED_IF_RENDERED = ("broker.rack", "listeners", "advertised.listeners", "controller.quorum.bootstrap.servers", "controller.quorum.voters")
# Besides the fixed keys, these describe one host: its hardware, its addresses, its keystores and its state.
KEYS_OF_A_HOST = re.compile(
    r"flowstone\.(cpus|shards|io|memory\..*|\w+\.listener)|(.*\.)?ssl\.(keystore|key)\..*|cordoned\.log\.dirs|controller\.quorum\.auto\.join\.enable"
)


def refusals(cluster: Cluster, member: Member) -> list[str]:
    """Why the playbook must not go on."""
    if cluster.playbook == "upgrade":
        return list(of_upgrade(member))
    # The other rules need a complete inventory.
    if found := list(of_inventory(cluster, member)):
        return found
    rules = {"remove_node": [of_removal], "renew_certificates": [of_renewal]}
    applying = [of_founding, of_identity, of_members, of_passwords, of_directories, of_disks, of_keys, of_new_node, of_software]
    return [reason for rule in [of_secrets, *rules.get(cluster.playbook, applying)] for reason in rule(cluster, member)]


def of_inventory(cluster: Cluster, member: Member) -> Iterator[str]:
    """The variables that are needed, and those that must differ."""
    on_kafka = [it.name for it in cluster.reached if it.found.kafka["runs"] or (it.found.kafka["is_prepared"] and not it.found.kafka["is_replaced"])]
    if on_kafka:
        yield f"Apache Kafka is not replaced on {', '.join(on_kafka)}. Run migrate first."
        return
    if any(it.wanted.instance for it in cluster.members):
        yield "Only migrate and migrate_back know flowstone_instance. Change a host with two services by hand, as migration.md in the manual describes."
        return
    if not cluster.is_adopted and not member.wanted.secrets_dir:
        yield "The inventory needs flowstone_secrets_dir. For hosts that run Apache Kafka, use the playbook migrate."
    ids = [it.id for it in cluster.members if it.id]
    without_id = [it.name for it in cluster.members if not it.id.isdigit() and (it.is_reached or not cluster.is_adopted)]
    if without_id:
        yield f"{', '.join(without_id)} has no data. If its disk is missing, mount the disk. A new host needs a flowstone_node_id."
    if len(set(ids)) < len(ids) or len({it.host for it in cluster.members}) < len(cluster.members):
        yield "Each host needs its own flowstone_node_id and flowstone_host."
    if any(not it.roles or not set(it.roles) <= {"broker", "controller"} for it in cluster.members):
        yield "flowstone_roles must be [broker], [controller] or [broker, controller]."
    if not cluster.brokers or not (cluster.controllers or cluster.is_adopted):
        yield "The inventory needs a broker and a controller."


def is_foreign(cluster: Cluster, member: Member) -> bool:
    """Whether the host has data of another cluster. `install` adopts no cluster in place of the one that its secrets are for."""
    would_found = cluster.playbook == "install" and member.wanted.secrets_dir and not member.wanted.lost
    expected = cluster.secrets.cluster_id if would_found else cluster.id
    return any(meta["cluster"] != expected for meta in member.formatted.values())


def former_name(member: Member) -> str:
    """The node's name, if the inventory has another one. The first listener of a rendered file has the flowstone_host."""
    if not member.formatted:
        return ""
    names = list(member.now.hosts.values())
    if member.found.is_rendered:
        return "" if names[:1] in ([], [member.host]) else names[0]
    return "" if member.host in names else member.now.host


def of_secrets(cluster: Cluster, member: Member) -> Iterator[str]:
    """The secrets must be those of the host's cluster."""
    if is_foreign(cluster, member) and member.wanted.secrets_dir:
        remedy = " To keep the cluster's own certificates, run configure without flowstone_secrets_dir." if cluster.is_adopted else ""
        where = f"{cluster.secrets.directory}/cluster-id"
        yield f"The host has data of a cluster whose id is not in {where}. Correct flowstone_secrets_dir, or restore that directory.{remedy}"
    elif is_foreign(cluster, member):
        yield f"The host has data of another cluster than {cluster.with_data[0].name}."


def of_founding(cluster: Cluster, member: Member) -> Iterator[str]:
    """Only `install` founds a cluster, and only if none can exist."""
    secrets = cluster.secrets
    others = [host for host in secrets.hosts() if host not in [it.host for it in cluster.members]]
    if cluster.with_data:
        if cluster.playbook == "add_node" and not cluster.has_answered:
            yield "No broker of the inventory answers. Run configure, or start the cluster, before you add a node."
        elif cluster.broker is None:
            yield f"No broker is reachable: {', '.join(cluster.unreachable)}."
    elif cluster.playbook != "install":
        yield "No reachable host of the inventory has a node. List all hosts of the cluster. Only the playbook install founds a cluster."
    elif cluster.unreachable:
        yield f"{', '.join(cluster.unreachable)} is unreachable, and may have a cluster. All hosts must be reachable to found one."
    elif secrets.was_founded():
        yield f"The cluster of {secrets.directory} was founded before, but no host has its data. A new cluster needs a new flowstone_secrets_dir."
    elif others:
        yield (
            f"{secrets.directory} is also for {', '.join(others)}, where its cluster may run. List all hosts of the cluster. "
            "If that cluster was never founded, delete prometheus/targets.yml there."
        )


def of_identity(cluster: Cluster, member: Member) -> Iterator[str]:
    """A node stays the same node."""
    has_other_id = any(meta["node"] != member.id for meta in member.formatted.values())
    if former_name(member) or has_other_id or (member.formatted and member.now.roles not in ([], member.roles)):
        old_name = f"If only the host's name in the inventory is new, set flowstone_host: {former_name(member)}. " if former_name(member) else ""
        yield f"The id, the roles and the flowstone_host of a node cannot change. {old_name}Otherwise remove the node, delete its data, and add it again."


def of_members(cluster: Cluster, member: Member) -> Iterator[str]:
    """The inventory has all nodes of the running cluster, and the quorum survives the loss of those in flowstone_lost."""
    unlisted = sorted(set(cluster.registered) - {it.id for it in cluster.members}, key=int)
    if len(unlisted) > sum(not it.id for it in cluster.members):
        yield (
            f"The inventory lacks node {', '.join(unlisted)} of the cluster. Put it back, and run remove_node. "
            "To replace a dead host, give the new host that id, and run install with -e flowstone_lost=NEW_HOST."
        )
        for node in unlisted:
            if node in cluster.fenced and node not in cluster.voters:
                yield f"If the fenced broker {node} is retired, run `flowstone cluster decommission {node}`."
    lost = [it for it in cluster.controllers if it.name in member.wanted.lost]
    if lost and 2 * len(lost) >= len(cluster.controllers):
        yield "The quorum is lost with these controllers. Recover the metadata first, as repair-metadata.md in the manual describes."


def of_passwords(cluster: Cluster, member: Member) -> Iterator[str]:
    """The secrets have the passwords that the cluster uses."""
    secrets, wanted = cluster.secrets, member.wanted
    existing = cluster.answer.get("users", [])
    if not cluster.uses_secrets:
        missing = [user for user in wanted.users if user not in existing and secrets.password(user) is None]
        if missing and cluster.has_answered:
            yield f"Write the password of the new user {missing[0]} into clients/{missing[0]}.password in flowstone_secrets_dir."
        return
    if is_foreign(cluster, member):
        return
    missing = [f"{secrets.directory}/clients/{user}.password" for user in ["admin", *wanted.users] if user in existing and secrets.password(user) is None]
    if missing:
        yield f"The cluster has the user of {', '.join(missing)}, but that file is missing. Write the user's password into it."
    sums = [hashlib.sha256(f"{user}={password}".encode()).hexdigest() for user, password in secrets.logins.items()]
    if member.formatted and member.found.login not in ["", *sums]:
        yield f"The node logs in with a password that is not in {secrets.directory}/users.properties. Restore it, and see authentication.md in the manual."
    is_super_user = not member.is_running or f"User:{wanted.node_user}" in member.now.keys.get("super.users", "").split(";")
    if not cluster.is_adopted and not (wanted.node_user in secrets.logins and is_super_user):
        yield f"Add {wanted.node_user} to {secrets.directory}/users.properties, and run configure, before you change flowstone_node_user."


def of_directories(cluster: Cluster, member: Member) -> Iterator[str]:
    """No directory with data is dropped, and none that had data is formatted again."""
    dirs = files.next_config(cluster, member).dirs
    recorded = cluster.secrets.recorded_dirs(member.id)
    if cluster.is_adopted and not recorded and (member.formatted or member.id in cluster.registered):
        recorded = dirs if member.model else member.now.dirs
    empty = [path for path in dirs if path in recorded and path not in member.formatted]
    if empty and member.name not in member.wanted.lost:
        yield f"{', '.join(empty)} had data, and is empty. Mount the disk. If its data is lost, repeat this with -e flowstone_lost={member.name}."
    is_unknown = cluster.is_adopted and not cluster.has_answered and not recorded
    if is_unknown and member.name not in member.wanted.lost:
        yield (
            f"{', '.join(dirs)} is empty, and no broker answers whether node {member.id} had data. Mount the disk. "
            f"Add a new host once the cluster runs. If the data is lost, repeat this with -e flowstone_lost={member.name}."
        )
    if not set(member.formatted) <= set(dirs) or (recorded or list(member.formatted))[:1] not in ([], dirs[:1]):
        yield (
            f"The node has data in {', '.join(member.formatted)}. Keep these directories, and keep the first one first. "
            "To give up an emptied directory, first delete its meta.properties."
        )
    if member.is_running and dirs[0] not in member.formatted:
        yield f"A node runs on the host, and {dirs[0]} does not have its metadata. Stop the node first."


def of_disks(cluster: Cluster, member: Member) -> Iterator[str]:
    """Only an empty disk is encrypted."""
    disks = {state: ", ".join(names) for state, names in member.found.disks.items() if names}
    if "locked" in disks:
        yield f"{disks['locked']} is not mounted. Run `flowstone disk status` on the host. Remove a replaced disk from /etc/crypttab and /etc/fstab."
    if "missing" in disks:
        yield f"The host has no disk {disks['missing']}. Correct flowstone_disks."
    if "encrypted" in disks:
        yield (
            f"{disks['encrypted']} is encrypted, and may have the node's data. To attach it again, install the package, "
            "copy the disk's lines in /etc/crypttab and /etc/fstab from another host, and correct their UUIDs. "
            "Then run `flowstone disk reenroll NAME` and `chown -R flowstone: /var/lib/flowstone`."
        )
    if "unusable" in disks:
        yield f"{disks['unusable']} is not an empty disk. If nobody needs its data, erase it with `wipefs --all`."
    if member.wanted.disks and not os.path.isdir(member.wanted.secrets_dir) and not cluster.uses_secrets:
        yield "flowstone_disks needs a directory flowstone_secrets_dir, for the recovery keys."


def of_keys(cluster: Cluster, member: Member) -> Iterator[str]:
    """The keys and the listeners."""
    wanted = member.wanted
    fixed = [key for key in wanted.config if key in FIXED_KEYS or (key in FIXED_IF_RENDERED and not cluster.is_adopted)]
    if fixed:
        yield f"flowstone_config cannot have {', '.join(fixed)}. Other variables decide that, such as flowstone_listeners and flowstone_log_dirs."
    if cluster.is_adopted and (wanted.listeners or wanted.node_user != "nodes"):
        yield "flowstone_listeners and flowstone_node_user are for a cluster that install has founded. Set the keys in flowstone_host_config."
    config = files.next_config(cluster, member)
    name = config.inter_broker_name
    lacking = [it.name for it in cluster.brokers if it.is_running and name not in it.now.listeners]
    if lacking and "broker" in member.roles:
        yield f"{', '.join(lacking)} has no listener {name} yet. Add the listener with one run of configure, and let the brokers use it with the next."
    for dropped in sorted(set(member.now.listeners) - set(config.listeners)):
        using = [it.name for it in cluster.brokers if it is not member and it.is_running and it.now.inter_broker_name == dropped]
        if using and member.formatted:
            yield (
                f"Other brokers still use the listener {dropped}: {', '.join(using)}. "
                "Change inter.broker.listener.name with one run of configure, and remove the listener with the next."
            )
    names = {it.host for it in cluster.reached if it.model or not cluster.is_adopted}
    unresolved = [name for name in member.found.unresolved if name in names]
    if unresolved:
        yield f"The host cannot resolve {', '.join(unresolved)}. Give each host a flowstone_host that all nodes and clients reach."
    for source in wanted.files.values():
        if not os.path.isfile(source):
            yield f"This computer has no file {source}. Correct flowstone_files."


def of_new_node(cluster: Cluster, member: Member) -> Iterator[str]:
    """A new node of an adopted cluster gets another node's file, but never its private key."""
    if not cluster.is_adopted or member.formatted:
        return
    config = files.next_config(cluster, member)
    if "controller" in member.roles and cluster.with_data[0].now.static_voters:
        yield "The quorum has static voters, so no controller can join. Make it dynamic first, as cluster.md in the manual describes."
    if member.model is None:
        if config.id != member.id:
            yield f"No node has the roles {', '.join(member.roles)}, so there is no server.properties to begin with."
        return
    model = member.model.now
    for key, path in files.files_of_model(cluster, member):
        if key.endswith(("keystore.location", "keytab")):
            yield f"The host needs its own {path}. Name a file for it in flowstone_files."
    for key in model.keys:
        if key.endswith("keystore.key") and key not in member.wanted.config:
            yield f"The host needs its own {key}. Set it in flowstone_host_config."
    if len({model.advertised[name][0] for name in config.listeners if model.address(name)}) > 1 and "advertised.listeners" not in member.wanted.config:
        yield f"{member.model.name} advertises several hosts. Set advertised.listeners in flowstone_host_config."


def of_package(member: Member) -> Iterator[str]:
    """The package that the host is to get."""
    package = member.wanted.package
    if not package:
        yield "The inventory needs flowstone_package."
    elif member.wanted.package_is_file and not os.path.isfile(package):
        yield f"This computer has no package {package}. Correct flowstone_package."
    elif package.endswith(".deb") and not member.found.has_apt:
        yield "The host has no apt. Set flowstone_package to the rpm."


def of_software(cluster: Cluster, member: Member) -> Iterator[str]:
    """What the tasks need on the host."""
    if not member.found.is_installed:
        yield from of_package(member)
    if cluster.uses_secrets and not member.found.has_openssl:
        yield "The host lacks the package openssl. Install it."


def of_upgrade(member: Member) -> Iterator[str]:
    """The removal of the other package would stop the node without can-stop."""
    yield from of_package(member)
    if not member.found.is_installed or member.found.is_fips != member.wanted.package_is_fips:
        yield "flowstone_package must be a version of the package that the host has, which is flowstone or flowstone-fips."
    if member.found.has_instances:
        yield "The host runs flowstone@NAME, and this playbook knows only flowstone.service. Upgrade the host as upgrade.md in the manual describes."


def of_removal(cluster: Cluster, member: Member) -> Iterator[str]:
    """The state of the disks does not matter here."""
    if member.wanted.remove not in [it.name for it in cluster.members]:
        yield "Name a host of the inventory with -e flowstone_remove=HOST."
        return
    removed = cluster.member(member.wanted.remove)
    if not removed.id:
        yield f"{removed.name} is unreachable. Give it its flowstone_node_id."
    if any(meta["node"] != removed.id for meta in removed.formatted.values()):
        yield f"{removed.name} is not node {removed.id}. Correct its flowstone_node_id."
    if removed.id in member.now.static_voters:
        yield "The quorum has static voters, so no controller can leave. Make it dynamic first, as cluster.md in the manual describes."
    if not cluster.has_answered or cluster.broker is None or not cluster.broker.is_running:
        yield "No other broker of the inventory answers."


def of_renewal(cluster: Cluster, member: Member) -> Iterator[str]:
    """The state of the disks does not matter here."""
    if not cluster.uses_secrets:
        yield "This cluster has its own certificates. Name the new keystores in flowstone_files, and run configure."
    elif not cluster.id or "node.pem" not in member.found.sums or former_name(member):
        yield f"The host has no node {member.host} of the cluster in {cluster.secrets.directory}. Correct the inventory, or run install first."


def questions(cluster: Cluster, member: Member) -> Iterator[str]:
    """The changes that a slip or an old copy of the secrets could have caused."""
    if cluster.playbook in APPLYING:
        yield from about_keys(cluster, member)
        if cluster.is_adopted and cluster.uses_secrets:
            yield from about_metrics_password(cluster, member)
    if cluster.playbook in (*APPLYING, "renew_certificates") and cluster.uses_secrets:
        for name, source in {"ca.pem": "ca.pem", "node.pem": f"hosts/{member.host}/node.pem"}.items():
            if 0 < cluster.secrets.issued_at(source) < member.found.issued[name] and not is_renewed(cluster, member, source):
                yield f"{member.name} would get an older {name} than it has. {cluster.secrets.directory} may be an old copy."
    if cluster.playbook in APPLYING and member is cluster.broker:
        yield from about_protections(cluster, member)
        for user in changed_passwords(cluster, member):
            may_exist = user in cluster.answer.get("users", []) if cluster.has_answered else cluster.is_adopted
            # Only create-secrets records a password, and thereby shows that the operator has changed the file since.
            if may_exist and cluster.secrets.password_of_clients(user) in (None, cluster.secrets.password(user)):
                has = "has" if user in cluster.answer.get("refused", []) else "may have"
                yield f"The cluster {has} another password for {user} than {cluster.secrets.directory}, which may be an old copy. It would be replaced."


def about_protections(cluster: Cluster, member: Member) -> Iterator[str]:
    """Access that the inventory has granted and no longer has, and a minimum that somebody has raised by a command."""
    revoked = planned_grants(cluster, member)["revoked"]
    if revoked["logins"]:
        yield f"flowstone_users no longer has {', '.join(revoked['logins'])}. Their logins would be deleted."
    if revoked["acls"]:
        yield f"flowstone_users no longer has these ACLs, which would be removed: {', '.join(map(grants.text_of, revoked['acls']))}."
    if lowers_minimum(cluster, member):
        yield (
            f"The cluster has min.insync.replicas={cluster.answer['min_insync_replicas']}, which would be lowered to {minimum_of(cluster, member)}. "
            "To keep it, set it in flowstone_config."
        )


def minimum_of(cluster: Cluster, member: Member) -> str:
    """The min.insync.replicas that the cluster is to have. Empty if it keeps its own."""
    if cluster.is_adopted:
        return member.wanted.config.get("min.insync.replicas") or ""
    return files.next_config(cluster, member).keys.get("min.insync.replicas", "1")


def lowers_minimum(cluster: Cluster, member: Member) -> bool:
    """Whether the cluster has told a higher min.insync.replicas than it is to have."""
    wanted = minimum_of(cluster, member)
    return wanted.isdigit() and int(wanted) < cluster.answer.get("min_insync_replicas", 0)


def users_of(cluster: Cluster, member: Member) -> list[str]:
    """The users that the cluster is to have."""
    return [*cluster.secrets.logins, "admin", *member.wanted.users] if cluster.uses_secrets else list(member.wanted.users)


def planned_grants(cluster: Cluster, member: Member) -> dict[str, Any]:
    """The record, what is to be taken back, and the logins that this run grants. A user without a password file is not the playbooks'."""
    record = grants.newest(it.found.granted for it in cluster.reached)
    # The question and the task must have the same users.
    asker = cluster.broker or member
    logins = [user for user in asker.wanted.users if cluster.uses_secrets or user in asker.wanted.passwords]
    return {"record": record, "revoked": grants.stale(record, users_of(cluster, asker), cluster.answer), "logins": logins}


def about_keys(cluster: Cluster, member: Member) -> Iterator[str]:
    """A node must have the keys with which it has run. A broker without data must have those of the brokers whose replicas it gets."""
    if member.formatted or member.name in member.wanted.lost:
        gone = [] if cluster.is_adopted else list(disappearing_keys(cluster, member))
        if gone:
            yield f"{member.name} would lose {', '.join(gone)}, which the inventory does not have. A shorter retention deletes records."
        wanted = files.next_config(cluster, member).keys
        yield from about_emptied_keys(member, [key for key, value in member.now.keys.items() if key in member.found.started_with and wanted.get(key) != value])
    if not member.formatted and "broker" in member.roles and (lacking := lacking_keys(cluster, member)):
        yield (
            f"{member.name} would not get {', '.join(lacking)} as the other brokers do. A shorter retention deletes records. "
            "A host's own flowstone_config replaces that of the group, and flowstone_host_config adds to it."
        )


def about_emptied_keys(member: Member, changing: Collection[str]) -> Iterator[str]:
    """Asks about those of these keys that an empty text removes."""
    emptied = [key for key in member.wanted.emptied if key in changing]
    if emptied:
        yield (
            f"{member.name} would lose {', '.join(emptied)}, because the value in the inventory is empty. "
            "A shorter retention deletes records. To remove a key, set it to null."
        )


def lacking_keys(cluster: Cluster, member: Member) -> list[str]:
    """The keys that all brokers with data are to have, and that this one would not get, although nobody has said so."""
    others = [files.next_config(cluster, it).keys for it in cluster.brokers if it.formatted]
    if not others:
        return []
    wanted = files.next_config(cluster, member).keys
    decided = set(member.wanted.config) - set(member.wanted.emptied)
    shared = set(others[0]).intersection(*others) - decided - {*FIXED_KEYS, *FIXED_IF_RENDERED}
    return sorted(key for key in shared if not KEYS_OF_A_HOST.fullmatch(key) and wanted.get(key) not in [keys[key] for keys in others])


def is_renewed(cluster: Cluster, member: Member, name: str) -> bool:
    """Whether this run issues a new certificate in place of that file."""
    can_issue = cluster.playbook == "renew_certificates" and name != "ca.pem" and cluster.secrets.has("ca.key")
    return can_issue and expires_within(Path(cluster.secrets.directory, name), member.wanted.renew_days)


def disappearing_keys(cluster: Cluster, member: Member) -> Iterator[str]:
    """The keys with which the node has run, and that would go or get their secured default, although nobody has said so."""
    wanted = files.next_config(cluster, member).keys
    decided = {key for key, value in (files.own_keys(cluster, member) | files.listener_keys(cluster, member)).items() if value is not None}
    decided |= {"super.users", *member.wanted.config}
    for key, value in member.now.keys.items():
        follows_the_size = any(files.replication_keys(count).get(key) == value for count in (1, 2, 3))
        is_login = key in wanted and "users.properties:" in value
        if key in member.found.started_with and wanted.get(key) != value and key not in decided and not follows_the_size and not is_login:
            yield f"{key}={value}"


def about_metrics_password(cluster: Cluster, member: Member) -> Iterator[str]:
    """Somebody may have changed the password on an adopted node, and not in the secrets."""
    secrets = cluster.secrets
    recorded = properties.parse(secrets.text(f"hosts/{member.host}/secrets.properties")).get("metrics", "")
    if member.found.metrics_password not in ["", *(hashlib.sha256(it.encode()).hexdigest() for it in (secrets.metrics_password(), recorded))]:
        yield f"{member.name} has another password for the metrics than {secrets.directory}/prometheus/password, which may be old. It would be replaced."


def warnings(cluster: Cluster) -> Iterator[str]:
    """What the operator should know before the run goes on. An even number of voters gains nothing."""
    now = set(cluster.voters)
    if cluster.playbook == "remove_node":
        voters = now - {cluster.member(cluster.members[0].wanted.remove).id}
    elif cluster.playbook in APPLYING and (cluster.has_answered or cluster.founder):
        voters = now | {it.id for it in cluster.reached if joins_quorum(cluster, it)}
    else:
        return
    if voters != now and len(voters) % 2 == 0:
        advice = "Give added hosts flowstone_roles: [broker]." if len(voters) > len(now) else "Add or remove another controller."
        yield f"The quorum will have {len(voters)} voters, which survive no more failures than {len(voters) - 1}. {advice}"


def joins_quorum(cluster: Cluster, member: Member) -> bool:
    """Whether the node is to be a voter of a dynamic quorum. An adopted controller may be an observer on purpose."""
    # An interrupted run may have removed the voter of a lost disk already.
    is_voter = member.is_given("roles") or member.id in cluster.voters or member.name in member.wanted.lost
    is_asked = not cluster.is_adopted or (is_voter and not cluster.with_data[0].now.static_voters)
    return "controller" in member.roles and is_asked


def ports(cluster: Cluster, member: Member, config: NodeConfig) -> list[str]:
    """The addresses of other nodes that this node needs, as they are before any restart."""
    addresses = []
    for other in cluster.reached:
        running = other.now if other.is_running else files.next_config(cluster, other)
        addresses.append(running.controller_address)
        if "broker" in member.roles and "broker" in other.roles:
            addresses.append(running.address(config.inter_broker_name))
    return [address for address in addresses if address]


def changed_passwords(cluster: Cluster, member: Member) -> list[str]:
    """The users whose password the cluster refuses. If no login could be tried, those whose password file may have changed."""
    secrets = cluster.secrets
    untried = [user for user in member.wanted.passwords if user not in cluster.answer.get("tried", [])]
    return [*cluster.answer.get("refused", []), *(user for user in untried if secrets.password(user) != secrets.password_of_clients(user))]


def plan(cluster: Cluster, member: Member) -> dict[str, Any]:
    """What the tasks need to know about the cluster and this node. It has no secret."""
    wait = member.wanted.wait_seconds
    common = {"questions": [], "unreachable_hosts": cluster.unreachable, "stop_seconds": min(wait, SHORT_WAIT_SECONDS) if cluster.unreachable else wait}
    if cluster.playbook == "upgrade":
        return common
    config = files.next_config(cluster, member)
    staying = [it for it in cluster.members if it.name != member.wanted.remove]
    brokers = [it for it in staying if "broker" in it.roles]
    removed = next((it for it in cluster.members if it not in staying), None)
    mechanisms = [mechanism for it in cluster.brokers for enabled in it.now.scram_mechanisms().values() for mechanism in enabled]
    _, own_port = min(config.advertised.values(), key=lambda it: it[0] != member.host, default=("", ""))
    return common | {
        "questions": list(questions(cluster, member)),
        "is_adopted": cluster.is_adopted,
        "uses_secrets": cluster.uses_secrets,
        "founder": cluster.founder.name if cluster.founder else "",
        "broker": cluster.broker.name if cluster.broker else "",
        "broker_runs": bool(cluster.broker and cluster.broker.is_running),
        "replicas": min(3, len(brokers)),
        "id": member.id,
        "host": member.host,
        "own_address": f"{member.host}:{own_port}",
        "dirs": config.dirs,
        "new_dirs": [path for path in config.dirs if path not in member.formatted],
        "is_recorded": not cluster.uses_secrets or cluster.secrets.recorded_dirs(member.id) == config.dirs,
        "model": member.model.name if member.model else "",
        "model_files": sorted({path for _, path in files.files_of_model(cluster, member)}),
        "sandbox": config.sandbox([*member.wanted.files, *(path for _, path in (member.model or member).found.files)]),
        "ports": ports(cluster, member, config),
        "voter": f"{config.controller_names[0]}://{config.controller_address}" if joins_quorum(cluster, member) and config.controller_address else "",
        "users": users_of(cluster, member),
        "grants": planned_grants(cluster, member),
        "changed_passwords": changed_passwords(cluster, member),
        "mechanism": "SCRAM-SHA-256" if set(mechanisms) == {"SCRAM-SHA-256"} else "SCRAM-SHA-512",
        "min_insync_replicas": minimum_of(cluster, member),
        "lowers_minimum": lowers_minimum(cluster, member),
        "removed_id": removed.id if removed else "",
        "secrets_arguments": secrets_arguments(cluster, member, staying),
    }


def secrets_arguments(cluster: Cluster, member: Member, staying: list[Member]) -> list[str]:
    """The arguments of create-secrets."""
    brokers = [it for it in staying if "broker" in it.roles]
    own = [it.now.address(next(iter(it.now.listeners), "")) if cluster.is_adopted and it.formatted else "" for it in brokers]
    words = ["--bootstrap", ",".join(own[at] or f"{it.host}:9092" for at, it in enumerate(brokers))]
    for it in brokers:
        aliases = {listener["host"] for listener in it.wanted.listeners if listener["protocol"].endswith("SSL")} - {it.host}
        words += [word for alias in sorted(aliases) for word in ("--alias", f"{it.host}={alias}")]
    if cluster.playbook in APPLYING:
        words += [word for user in member.wanted.users for word in ("--user", user)]
    if cluster.playbook == "renew_certificates" and cluster.secrets.has("ca.key"):
        words += ["--renew", str(member.wanted.renew_days)]
    return [*words, cluster.secrets.directory, *(it.host for it in staying)]
