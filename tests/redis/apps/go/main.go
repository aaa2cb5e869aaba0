// The rueidis application of applications.py, which describes its input and output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/redis/rueidis"
)

var ctx = context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func connect() rueidis.Client {
	return must(rueidis.NewClient(rueidis.MustParseURL(os.Getenv("REDIS_URL"))))
}

// awaitCached waits until the client's own cache serves the value. Entries last an hour unless they are invalidated.
func awaitCached(client rueidis.Client, key, expected string) {
	for {
		reply := client.DoCache(ctx, client.B().Get().Key(key).Cache(), time.Hour)
		value := "missing"
		if !rueidis.IsRedisNil(reply.Error()) {
			value = must(reply.ToString())
		}
		if value == expected && reply.IsCacheHit() {
			fmt.Printf("[%q, %q]\n", key, value)
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func main() {
	reader, writer := connect(), connect()
	keys := []string{"a", "b", "c"}
	set := func(value string) {
		for _, key := range keys {
			must(writer.Do(ctx, writer.B().Set().Key(key).Value(value).Build()).ToString())
			awaitCached(reader, key, value)
		}
	}
	work := func(round string) {
		set(round + " 1")
		must(writer.Do(ctx, writer.B().Del().Key("a").Build()).ToInt64())
		awaitCached(reader, "a", "missing")
		must(writer.Do(ctx, writer.B().Flushdb().Build()).ToString())
		awaitCached(reader, "b", "missing")
		set(round + " 2")
		values := must(rueidis.MGetCache(reader, ctx, time.Hour, append(keys, round)))
		value, absent := values["c"], values[round]
		fmt.Printf("[%q, %t]\n", must(value.ToString()), absent.IsNil())
	}
	work("before")
	fmt.Println(`"fault"`)
	must(fmt.Scanln())
	// The new leader has not seen the reads that filled the reader's cache.
	work("after")
}
