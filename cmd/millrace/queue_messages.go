package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func queuePublishCommand() *cobra.Command {
	var q adminCommand
	var m adminapi.Publish
	var file, contentType string
	var expiry time.Duration
	var user []string
	c := &cobra.Command{
		Use: "publish NAME [MESSAGE]", Short: "Publish a message to a queue and print its offset", Args: argRange(1, 2),
		Long: `Publish a message to an existing queue through the admin API, and print its partition and
offset. To publish many messages, "millrace pub" is faster.`,
		Example: `  millrace queue publish orders '{"id":7}' --key customer-7
  millrace queue publish orders --file order.json --levels eu/paris --dedup-id order-7 --delay 10s`,
	}
	f := c.Flags()
	f.SortFlags = false
	f.StringVarP(&file, "file", "f", "", "read the payload from this `file`; use - for standard input")
	f.StringVar(&m.Levels, "levels", "", "topic `levels` to append to the queue name, such as eu/paris")
	f.StringVar(&m.PartitionKey, "key", "", "partition `key`; messages with the same key go to the same partition, in order")
	f.StringVar(&m.DedupID, "dedup-id", "", "deduplication `ID`; messages with the same ID are stored only once within the queue's dedup_window")
	f.StringVar(&m.Delay, "delay", "", "delay delivery by this `duration`, such as 5s, or until a time, such as 2027-03-01T06:00:00Z")
	durationVar(f, &expiry, "expiry", "e", 0, "message expiry interval (TTL)")
	f.StringVar(&contentType, "content-type", "", "MIME `type` of the payload")
	f.StringArrayVarP(&user, "user-property", "D", nil, "user property, as `key=value` (repeatable)")
	return q.bindQueue(c, func(args []string) (err error) {
		if m.PayloadBase64, err = loadPayload(args[1:], file, c.InOrStdin()); err != nil {
			return err
		}
		p := &adminapi.Properties{ContentType: contentType}
		if f.Changed("expiry") {
			seconds, err := wholeSeconds("expiry", expiry)
			if err != nil {
				return err
			}
			p.MessageExpiry = &seconds
		}
		for _, pair := range user {
			key, value, ok := strings.Cut(pair, "=")
			if !ok {
				return fmt.Errorf("invalid --user-property %q: must be key=value", pair)
			}
			p.User = append(p.User, adminapi.User{Key: key, Value: value})
		}
		m.Properties = p
		var s adminapi.Stored
		if err := q.callQueue(http.MethodPost, args[0], queuePath(args[0], "messages"), &m, &s); err != nil {
			return err
		}
		text := "stored in partition %d at offset %d"
		if s.Duplicate {
			text = "duplicate: already stored in partition %d at offset %d"
		}
		return q.printResult(s, text, s.Partition, s.Offset)
	})
}

func queueCancelCommand() *cobra.Command {
	var q adminCommand
	var partition int
	c := &cobra.Command{
		Use: "cancel NAME OFFSET", Short: "Delete one waiting message of a queue", Args: argRange(2, 2),
		Long: `Delete a message for all consumer groups. A consumer that has already received it still processes
it. "millrace queue publish" and "millrace queue peek" print the partition and the offset.`,
		Example: "  millrace queue cancel orders 41 --partition 2",
	}
	c.Flags().IntVar(&partition, "partition", 0, "the message's partition `number`")
	return q.bindQueue(c, func(args []string) error {
		path := adminapi.PathOf(queuePath(args[0], "partitions"), strconv.Itoa(partition), "messages", args[1])
		if err := q.callQueue(http.MethodDelete, args[0], path, nil, nil); err != nil {
			return err
		}
		return q.printResult(map[string]string{"canceled": args[1]}, "canceled the message at offset %s", printable(args[1]))
	})
}

// loadPayload returns the MESSAGE argument or the content of a file.
func loadPayload(message []string, file string, in io.Reader) ([]byte, error) {
	switch {
	case (len(message) == 0) == (file == ""):
		return nil, errors.New("specify exactly one of MESSAGE or --file")
	case file == "":
		return []byte(message[0]), nil
	case file == "-":
		return io.ReadAll(in)
	}
	return os.ReadFile(file)
}

func queuePeekCommand() *cobra.Command {
	var q adminCommand
	var partition, count int
	var offset uint64
	c := &cobra.Command{
		Use: "peek NAME", Short: "Browse the messages in a queue without consuming them", Args: argRange(1, 1),
		Long: `Print the messages in a queue without consuming them, oldest first within each partition.

The table truncates long payloads. Use -o json for full payloads and all properties.`,
		Example: "  millrace queue peek orders\n  millrace queue peek orders.dlq -n 100 -o json\n  millrace queue peek orders --partition 2 --offset 1000 -n 1",
	}
	c.Flags().IntVarP(&partition, "partition", "p", 0, "show only this partition `number` (default: all partitions, in order)")
	c.Flags().Uint64Var(&offset, "offset", 0, "start at this `offset`")
	c.Flags().IntVarP(&count, "count", "n", 10, "maximum number of messages to show (0 means all)")
	return q.bindQueue(c, func(args []string) error {
		name := args[0]
		var s adminapi.Queue
		if err := q.callQueue(http.MethodGet, name, queuePath(name), nil, &s); err != nil {
			return err
		}
		if count < 0 {
			return fmt.Errorf("invalid --count %d: must not be negative", count)
		}
		first, last := 0, s.Partitions-1
		if c.Flags().Changed("partition") {
			first, last = partition, partition
		}
		return q.queueError(name, q.peekPartitions(queuePath(name, "messages"), url.Values{"offset": {fmt.Sprint(offset)}}, first, last, count))
	})
}

// peekPartitions prints up to count messages from a range of partitions; 0 means no limit.
func (a *adminCommand) peekPartitions(path string, query url.Values, first, last, count int) error {
	t := newTextTable(a.out, "PARTITION", "OFFSET", "STORED", "LEVELS", "PAYLOAD", "USER PROPERTIES")
	left := count
	for n := first; n <= last && (count == 0 || left > 0); n++ {
		fetched, err := a.peek(path, maps.Clone(query), n, max(left, 0), t)
		if err != nil {
			return err
		}
		left -= fetched
	}
	if !t.wroteHeadings && !a.json() {
		return a.printResult(nil, "no messages")
	}
	return nil
}

// peek prints the messages of a partition. The limit argument limits the number of messages; 0
// means no limit. It returns the number of messages that it fetched.
func (a *adminCommand) peek(path string, v url.Values, partition, limit int, t *textTable) (fetched int, err error) {
	const page = 100
	v["partition"], v["limit"] = []string{fmt.Sprint(partition)}, []string{fmt.Sprint(page)}
	if limit > 0 {
		v.Set("limit", fmt.Sprint(min(page, limit)))
	}
	printPage := newPagePrinter(a, limit, t, messageRow)
	err = eachPage(a.ctx, &a.adminFlags, path, "offset", v, func(list []adminapi.Message) (bool, error) {
		if len(list) == 0 {
			return true, nil // an empty page must not print the headings
		}
		fetched += len(list)
		return printPage(list)
	})
	return fetched, err
}

func messageRow(m *adminapi.Message) []string {
	payload := pluralize(len(m.PayloadBase64), "byte")
	if m.Payload != nil {
		payload = *m.Payload
	}
	const shown = 60
	if runes := []rune(payload); len(runes) > shown {
		payload = string(runes[:shown]) + "..."
	}
	var user []string
	if m.Properties != nil {
		for _, u := range m.Properties.User {
			user = append(user, u.Key+"="+u.Value)
		}
	}
	return []string{fmt.Sprint(m.Partition), fmt.Sprint(m.Offset), m.Time, m.Levels, payload, strings.Join(user, " ")}
}

func queueDiscardCommand() *cobra.Command {
	var q adminCommand
	c := &cobra.Command{
		Use: "discard NAME PARTITION:OFFSET...", Short: "Delete selected dead letters", Args: argRange(2, 1000),
		Long: `Delete dead letters without redriving them. NAME is either the source queue or its dead-letter
queue, NAME.dlq. Select each dead letter by the position that "millrace queue peek NAME.dlq"
shows. If one does not exist, none is deleted.`,
		Example: "  millrace queue peek orders.dlq\n  millrace queue discard orders 0:17 0:21",
	}
	return q.bindQueue(c, func(args []string) error {
		letters, err := parseLetters(args[1:])
		if err != nil {
			return err
		}
		name := strings.TrimSuffix(args[0], catalog.DeadLetterSuffix) + catalog.DeadLetterSuffix
		var result adminapi.Purged
		if err := q.callQueue(http.MethodPost, name, queuePath(name, "discard"), &adminapi.Discard{Letters: letters}, &result); err != nil {
			return err
		}
		return q.printResult(result, "discarded %s", pluralize(result.Dropped, "dead letter"))
	})
}
