// Confluent's Go serializer for Protobuf, on files that are compiled at run time.
//
//	serializer FOLDER FILE                  prints the descriptors of FILE and its imports, as a FileDescriptorSet
//	serializer FOLDER FILE URL TOPIC MODE   prints the first message of FILE, serialized. MODE is register or look-up
package main

import (
	"log"
	"os"

	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/protobuf"
	"github.com/jhump/protoreflect/desc"
	"github.com/jhump/protoreflect/desc/protoparse"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/dynamicpb"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	folder, name := os.Args[1], os.Args[2]
	file := must(protoparse.Parser{ImportPaths: []string{folder}}.ParseFiles(name))[0]
	all := desc.ToFileDescriptorSet(file)
	if len(os.Args) == 3 {
		must(os.Stdout.Write(must(proto.Marshal(all))))
		return
	}
	url, topic, mode := os.Args[3], os.Args[4], os.Args[5]
	config := protobuf.NewSerializerConfig()
	config.AutoRegisterSchemas = mode == "register"
	// The default strategy fails on the response of Karapace to /associations.
	config.SubjectNameStrategyType = serde.TopicNameStrategyType
	serializer := must(protobuf.NewSerializer(must(schemaregistry.NewClient(schemaregistry.NewConfig(url))), serde.ValueSerde, config))
	// As in generated code, the descriptor has no trace of its source.
	generated := must(must(protodesc.NewFiles(all)).FindFileByPath(name))
	must(os.Stdout.Write(must(serializer.Serialize(topic, dynamicpb.NewMessage(generated.Messages().Get(0))))))
}
