// The steps of python/test_delays.py with franz-go. The argument is the bootstrap server.
package main

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const topic = "orders"

var ctx = context.Background()

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func client(options ...kgo.Opt) *kgo.Client {
	made, err := kgo.NewClient(append(options, kgo.SeedBrokers(os.Args[1]))...)
	must(err)
	return made
}

// franz-go commits offsets in a transaction only for a member of a group, so this step has none.
func transact() {
	producer := client(kgo.TransactionalID("writer"), kgo.AllowAutoTopicCreation(), kgo.DefaultProduceTopic(topic))
	defer producer.Close()
	for _, value := range []string{"first", "aborted", "last"} {
		must(producer.BeginTransaction())
		must(producer.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr())
		must(producer.EndTransaction(ctx, value != "aborted"))
	}
}

func rebalance(protocol string, options ...kgo.Opt) {
	var shares [2]atomic.Int32
	join := func(number int) *kgo.Client {
		count := func(sign int) func(context.Context, *kgo.Client, map[string][]int32) {
			return func(_ context.Context, _ *kgo.Client, moved map[string][]int32) {
				if shares[number].Add(int32(sign*len(moved[topic])))+shares[1-number].Load() > 2 {
					fmt.Println(protocol, "has two owners")
				}
			}
		}
		lost := func(context.Context, *kgo.Client, map[string][]int32) { fmt.Println(protocol, "lost partitions") }
		return client(append(options, kgo.ConsumerGroup(protocol), kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
			kgo.OnPartitionsAssigned(count(1)), kgo.OnPartitionsRevoked(count(-1)), kgo.OnPartitionsLost(lost))...)
	}
	first := join(0)
	defer first.Close()
	for unread := 2; unread > 0; {
		fetches := first.PollFetches(ctx)
		must(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) {
			fmt.Println(protocol, "read", string(record.Value))
			unread--
		})
	}
	must(first.CommitUncommittedOffsets(ctx))
	defer join(1).Close()
	for shares[0].Load() != 1 || shares[1].Load() != 1 {
		time.Sleep(100 * time.Millisecond)
	}
}

func share() {
	member := client(kgo.ShareGroup("share"), kgo.ConsumeTopics(topic))
	defer member.Close()
	for deliveries := 0; deliveries < 4; {
		fetches := member.PollFetches(ctx)
		must(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) {
			fmt.Println("share", string(record.Value), record.DeliveryCount())
			if record.DeliveryCount() == 1 {
				record.Ack(kgo.AckRelease)
			} else {
				record.Ack(kgo.AckAccept)
			}
			deliveries++
		})
		must(member.FlushAcks(ctx))
	}
}

func main() {
	transact()
	var steps sync.WaitGroup
	steps.Go(func() { rebalance("classic") })
	steps.Go(func() { rebalance("consumer", kgo.ServerSideBalancer()) })
	steps.Go(share)
	steps.Wait()
}
