// Uses amqp091-go with its default settings. Arguments: the URL and a prefix for names.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"reflect"
	"strconv"

	amqp "github.com/rabbitmq/amqp091-go"
)

const messages = 200

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func equal(actual, expected any) {
	if !reflect.DeepEqual(actual, expected) {
		log.Panicf("got %#v, expected %#v", actual, expected)
	}
}

func main() {
	ctx, name := context.Background(), os.Args[2]
	connection := must(amqp.Dial(os.Args[1]))
	publisher, consumer := must(connection.Channel()), must(connection.Channel())
	check(publisher.Confirm(false))
	check(publisher.ExchangeDeclare(name, amqp.ExchangeDirect, true, false, false, false, nil))
	must(publisher.QueueDeclare(name, true, false, false, false, amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeQuorum}))
	check(publisher.QueueBind(name, "key", name, false, nil))

	// Go distinguishes the field types that other clients merge.
	headers := amqp.Table{"i8": int8(-1), "i16": int16(2), "i32": int32(3), "i64": int64(4), "f32": float32(0.5), "bytes": []byte{0}}
	var confirms []*amqp.DeferredConfirmation
	for n := range messages {
		message := amqp.Publishing{Body: []byte(strconv.Itoa(n)), Headers: headers, DeliveryMode: amqp.Persistent}
		confirms = append(confirms, must(publisher.PublishWithDeferredConfirmWithContext(ctx, name, "key", true, false, message)))
	}
	for _, confirm := range confirms {
		equal(confirm.Wait(), true)
	}
	returns := publisher.NotifyReturn(make(chan amqp.Return, 1))
	check(publisher.PublishWithContext(ctx, name, "unbound", true, false, amqp.Publishing{}))
	equal((<-returns).ReplyCode, uint16(amqp.NoRoute))

	check(consumer.Qos(10, 0, false))
	cancels := consumer.NotifyCancel(make(chan string, 1))
	deliveries := must(consumer.Consume(name, "worker", false, false, false, false, nil))
	for n := range messages {
		delivery := <-deliveries
		equal(string(delivery.Body), strconv.Itoa(n))
		for header, value := range headers {
			equal(delivery.Headers[header], value)
		}
		if n == messages-1 {
			check(delivery.Nack(false, true))
		} else if n%5 == 4 || n == messages-2 {
			check(delivery.Ack(true))
		}
	}
	again := <-deliveries
	equal([]any{string(again.Body), again.Redelivered}, []any{strconv.Itoa(messages - 1), true})
	check(again.Ack(false))

	must(publisher.QueueDelete(name, false, false, false))
	equal(<-cancels, "worker")
	var failure *amqp.Error
	equal(errors.As(publisher.ExchangeDeclare(name, amqp.ExchangeFanout, true, false, false, false, nil), &failure), true)
	equal(failure.Code, amqp.PreconditionFailed)
	check(consumer.ExchangeDelete(name, false, false))
	check(connection.Close())
}
