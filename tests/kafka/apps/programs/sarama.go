// Drives Sarama. Arguments: produce|consume|tail ADDRESS TOPIC GROUP. Each line is one record's value.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/IBM/sarama"
)

const maxAttempts = 60

func main() {
	role, addresses, topic, group := os.Args[1], os.Args[2:3], os.Args[3], os.Args[4]
	sarama.Logger = log.Default()
	config := sarama.NewConfig()
	switch role {
	case "produce":
		produce(config, addresses, topic)
	case "tail":
		tail(config, addresses, topic)
	default:
		consume(config, addresses, topic, group)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Sarama's own retries can end before a leader election does, and it then returns the error to the application.
func retry(action func() error) {
	err := action()
	for attempt := 1; err != nil && attempt < maxAttempts; attempt++ {
		log.Print("application retry: ", err)
		time.Sleep(time.Second)
		err = action()
	}
	check(err)
}

func produce(config *sarama.Config, addresses []string, topic string) {
	config.Producer.Return.Successes = true // Required by the synchronous producer.
	// The default, acks=1, permits a killed leader to lose acknowledged records.
	config.Producer.RequiredAcks = sarama.WaitForAll
	producer, err := sarama.NewSyncProducer(addresses, config)
	check(err)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		line := sarama.StringEncoder(input.Text())
		retry(func() error {
			_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Key: line, Value: line})
			return err
		})
	}
	check(producer.Close())
}

func consume(config *sarama.Config, addresses []string, topic, group string) {
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	member, err := sarama.NewConsumerGroup(addresses, group, config)
	check(err)
	for {
		retry(func() error { return member.Consume(context.Background(), []string{topic}, printer{}) })
	}
}

// Reads every partition from its start without a group, and prints KEY:VALUE in hexadecimal.
func tail(config *sarama.Config, addresses []string, topic string) {
	consumer, err := sarama.NewConsumer(addresses, config)
	check(err)
	partitions, err := consumer.Partitions(topic)
	check(err)
	for _, partition := range partitions {
		reader, err := consumer.ConsumePartition(topic, partition, sarama.OffsetOldest)
		check(err)
		go func() {
			for message := range reader.Messages() {
				fmt.Printf("%x:%x\n", message.Key, message.Value)
			}
			log.Fatal("a partition's offset is out of range")
		}()
	}
	select {}
}

type printer struct{}

func (printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (printer) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		fmt.Println(string(message.Value))
		session.MarkMessage(message, "")
	}
	return nil
}
