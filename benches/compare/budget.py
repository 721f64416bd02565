"""Holds the counts of a request with 16 shards to their budgets. Keep the machine idle."""

import sys

import places  # noqa: F401 (makes tools/testing/clients/harness importable)
import server
from brokers import SIDES

SECONDS = 10


def main() -> int:
    with server.cluster_of(SIDES["flowstone-16"]) as cluster:
        sample = server.light_load(cluster, SECONDS)
    for key, budget in server.BUDGETS.items():
        print(f"{key}: {sample[key]:.1f} for each request; the budget is {budget}")
    return 0 if all(0 < sample[key] <= budget for key, budget in server.BUDGETS.items()) else 1


if __name__ == "__main__":
    sys.exit(main())
