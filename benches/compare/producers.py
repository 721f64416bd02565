"""The client settings that each broker is measured with. Pure."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Setting:
    """The defaults are those of Kafka 4's Java producer."""

    name: str
    title: str
    linger_ms: int = 5
    batch_bytes: int = 16 << 10
    in_flight: int = 5
    partitions_percent: int = 100
    is_omb: bool = False

    @property
    def keys(self) -> list[str]:
        return [f"linger.ms={self.linger_ms}", f"batch.size={self.batch_bytes}", f"max.in.flight.requests.per.connection={self.in_flight}"]


SETTINGS = {
    setting.name: setting
    for setting in (
        Setting("defaults", "Kafka's default producer"),
        Setting("batched", "A producer tuned for throughput", linger_ms=20, batch_bytes=128 << 10),
        Setting("few-partitions", "Kafka's default producer, a quarter of the partitions", partitions_percent=24),
        Setting("one-in-flight", "A producer with one request in flight", in_flight=1),
        Setting("linger-1", "A producer tuned for latency", linger_ms=1),
    )
}
USUAL = ("defaults", "batched")
OMB = Setting("omb", "The OpenMessaging Benchmark with Kafka's default producer", is_omb=True)
