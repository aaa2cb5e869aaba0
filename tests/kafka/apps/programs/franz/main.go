// A read-process-write loop in franz-go. Arguments: ADDRESS INPUT OUTPUT GROUP.
package main

import (
	"context"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	address, input, output, group := os.Args[1], os.Args[2], os.Args[3], os.Args[4]
	// After an error, the outcome of a transaction is unknown. A new session learns it from the group's offsets.
	for {
		log.Print("starting a new session: ", run(address, input, output, group))
	}
}

func run(address, input, output, group string) error {
	session, err := kgo.NewGroupTransactSession(
		kgo.SeedBrokers(strings.Split(address, ",")...),
		kgo.TransactionalID(group),
		kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(input),
		kgo.DefaultProduceTopic(output),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.SessionTimeout(10*time.Second),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
	)
	if err != nil {
		log.Fatal(err)
	}
	defer session.Close()
	for err == nil {
		err = copyBatch(context.Background(), session)
	}
	return err
}

func copyBatch(ctx context.Context, session *kgo.GroupTransactSession) error {
	fetches := session.PollFetches(ctx)
	fetches.EachError(func(topic string, partition int32, err error) { log.Print(topic, partition, err) })
	if err := session.Begin(); err != nil {
		return err
	}
	var copies []*kgo.Record
	for _, record := range fetches.Records() {
		copies = append(copies, &kgo.Record{Key: record.Key, Value: record.Value})
	}
	isWritten := session.ProduceSync(ctx, copies...).FirstErr() == nil
	_, err := session.End(ctx, kgo.TransactionEndTry(isWritten))
	return err
}
