// Both Go clients with TLS and a login: each produces the name of its topic and reads it back. security/test_all_paths.py runs them.
package clients

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

var seeds, login, password = strings.Split(bootstrap, ","), os.Getenv("LOGIN"), os.Getenv("PASSWORD")

func trusting(t *testing.T) *tls.Config {
	pem, err := os.ReadFile(os.Getenv("CA"))
	must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	return &tls.Config{RootCAs: roots}
}

func TestSecuredFranz(t *testing.T) {
	ctx := limited(t)
	secured := client(t, kgo.SeedBrokers(seeds...), kgo.DialTLSConfig(trusting(t)), kgo.SASL(scram.Auth{User: login, Pass: password}.AsSha512Mechanism()),
		kgo.ConsumeTopics(name), kgo.ConsumerGroup(name), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	must(t, secured.ProduceSync(ctx, &kgo.Record{Topic: name, Value: []byte(name)}).FirstErr())
	fetches := secured.PollFetches(ctx)
	must(t, fetches.Err())
	if got := fetches.Records(); len(got) != 1 || string(got[0].Value) != name {
		t.Fatalf("read %v", got)
	}
}

// By PLAIN: sarama has no SCRAM of its own.
func TestSecuredSarama(t *testing.T) {
	config := sarama.NewConfig()
	config.Net.TLS.Enable, config.Net.TLS.Config = true, trusting(t)
	config.Net.SASL.Enable, config.Net.SASL.User, config.Net.SASL.Password = true, login, password
	config.Producer.RequiredAcks, config.Producer.Return.Successes = sarama.WaitForAll, true
	producer, err := sarama.NewSyncProducer(seeds, config)
	must(t, err)
	defer producer.Close()
	partition, offset, err := producer.SendMessage(&sarama.ProducerMessage{Topic: name, Value: sarama.StringEncoder(name)})
	must(t, err)
	consumer, err := sarama.NewConsumer(seeds, config)
	must(t, err)
	defer consumer.Close()
	reader, err := consumer.ConsumePartition(name, partition, offset)
	must(t, err)
	defer reader.Close()
	select {
	case got := <-reader.Messages():
		if string(got.Value) != name {
			t.Fatalf("read %s", got.Value)
		}
	case <-time.After(time.Minute):
		t.Fatal("no record")
	}
}
