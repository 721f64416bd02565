// Obeys the commands of crash/test_delayed_cluster.py with franz-go. The arguments are the bootstrap servers and the topic.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

var (
	ctx      = context.Background()
	topic    = os.Args[2]
	producer = client(kgo.AllowAutoTopicCreation())
	// Members and transactional producers, by name.
	clients sync.Map
)

func report(err error) {
	if err != nil {
		fmt.Println("error", err)
	}
}

func client(options ...kgo.Opt) *kgo.Client {
	// The proxy accepts connections for a killed broker too, and then closes them.
	made, err := kgo.NewClient(append(options, kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.AlwaysRetryEOF(),
		kgo.MetadataMaxAge(15*time.Second), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	report(err)
	return made
}

func named(name string) *kgo.Client {
	found, _ := clients.Load(name)
	return found.(*kgo.Client)
}

func send(values []string) {
	var records []*kgo.Record
	for number, value := range values {
		records = append(records, &kgo.Record{Topic: topic, Partition: int32(number % 3), Value: []byte(value)})
	}
	report(producer.ProduceSync(ctx, records...).FirstErr())
	fmt.Println("sent", values[len(values)-1])
}

func join(words []string) {
	name, group, protocol, subscription := words[0], words[1], words[2], words[3]
	assigned := func(_ context.Context, _ *kgo.Client, added map[string][]int32) {
		if len(added[topic]) > 0 {
			fmt.Println(name, "assigned")
		}
	}
	options := []kgo.Opt{kgo.ConsumerGroup(topic + "-" + group), kgo.OnPartitionsAssigned(assigned)}
	if protocol == "share" {
		options = []kgo.Opt{kgo.ShareGroup(topic + "-" + group)}
	} else if protocol == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}
	if subscription == "regex" {
		options = append(options, kgo.ConsumeRegex())
	}
	if len(words) > 4 {
		options = append(options, kgo.InstanceID(words[4]))
	}
	// Each member has its own quota. A shared one throttles a share fetch for longer than franz-go waits (docs/clients.md).
	member := client(append(options, kgo.ConsumeTopics(topic), kgo.ClientID(topic+"-"+name))...)
	clients.Store(name, member)
	for fetches := member.PollFetches(ctx); !fetches.IsClientClosed(); fetches = member.PollFetches(ctx) {
		fetches.EachError(func(_ string, _ int32, err error) {
			if !happensWithKafka(err) {
				report(err)
			}
		})
		fetches.EachRecord(func(record *kgo.Record) { fmt.Println(group, "read", string(record.Value)) })
	}
}

// franz-go reports these and joins again: a connection that ends before its first response, a join that waits while its group
// changes the protocol, the successor of a static member (docs/clients.md), and a SyncGroup to a new coordinator. A generation is
// stored only with its assignment, so a coordinator that takes over after the JoinGroup does not know that generation.
func happensWithKafka(err error) bool {
	_, isCut := errors.AsType[*kgo.ErrFirstReadEOF](err)
	_, isJoin := errors.AsType[*kgo.ErrGroupSession](err)
	isForgotten := isJoin && errors.Is(err, kerr.IllegalGeneration)
	return isCut || isForgotten || errors.Is(err, kerr.RebalanceInProgress) || errors.Is(err, kerr.UnreleasedInstanceID)
}

func leave(words []string) {
	named(words[0]).Close()
	fmt.Println(words[0], "left")
}

func begin(words []string) {
	timeout, err := time.ParseDuration(words[2] + "ms")
	report(err)
	writer := client(kgo.TransactionalID(topic+"-"+words[1]), kgo.TransactionTimeout(timeout))
	clients.Store(words[0], writer)
	report(writer.BeginTransaction())
	report(writer.ProduceSync(ctx, &kgo.Record{Topic: "transactions", Value: []byte(topic + "-" + words[0])}).FirstErr())
	fmt.Println(words[0], "begun")
}

func commit(words []string) {
	if named(words[0]).EndTransaction(ctx, kgo.TryCommit) == nil {
		fmt.Println(words[0], "committed")
	} else {
		fmt.Println(words[0], "refused")
	}
}

func main() {
	commands := map[string]func([]string){"send": send, "join": join, "leave": leave, "begin": begin, "commit": commit}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		go commands[words[0]](words[1:])
	}
}
