// with_kafka IMAGE CLUSTER_ID COMMAND...: runs the command while the module's container runs. BOOTSTRAP has its address.
package main

import (
	"context"
	"os"
	"os/exec"

	"github.com/testcontainers/testcontainers-go/modules/kafka"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	ctx := context.Background()
	container, err := kafka.Run(ctx, os.Args[1], kafka.WithClusterID(os.Args[2]))
	check(err)
	defer container.Terminate(ctx)
	brokers, err := container.Brokers(ctx)
	check(err)
	command := exec.Command(os.Args[3], os.Args[4:]...)
	command.Env = append(os.Environ(), "BOOTSTRAP="+brokers[0])
	command.Stdout, command.Stderr = os.Stdout, os.Stderr
	check(command.Run())
}
