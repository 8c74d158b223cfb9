package main

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/admin"
)

func queuePublishCommand() *cobra.Command {
	var q queueOptions
	var m admin.Publish
	var file, contentType string
	var expiry time.Duration
	var user []string
	c := &cobra.Command{
		Use: "publish NAME [MESSAGE]", Short: "Store a message, and say where", Args: takes(1, 2),
		Long: "Store a message in a queue that there is, and say where. To publish many, millrace pub is quicker.",
		Example: `  millrace queue publish orders '{"id":7}' --key customer-7
  millrace queue publish orders --file order.json --levels eu/paris --dedup-id order-7 --delay 10s`,
	}
	f := c.Flags()
	f.SortFlags = false
	f.StringVarP(&file, "file", "f", "", "`file` with the message; - is standard input")
	f.StringVar(&m.Levels, "levels", "", "`levels` behind the queue's name, such as eu/paris")
	f.StringVar(&m.PartitionKey, "key", "", "partition `key`: messages with one key are in one partition, in order")
	f.StringVar(&m.DedupID, "dedup-id", "", "`id` of which one message is stored within dedup_window")
	f.StringVar(&m.Delay, "delay", "", "`time` for which the message is held back, such as 5s or 2h")
	spanVar(f, &expiry, "expiry", "e", 0, "time after which nobody gets it")
	f.StringVar(&contentType, "content-type", "", "MIME `type` of the message")
	f.StringArrayVarP(&user, "user-property", "D", nil, "user property, as `key=value`; may be repeated")
	return q.run(c, func(args []string) error {
		if err := payloadOf(&m, args[1:], file, c.InOrStdin()); err != nil {
			return err
		}
		p := &admin.Properties{ContentType: contentType}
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
				return fmt.Errorf("--user-property %q: write key=value", pair)
			}
			p.User = append(p.User, admin.User{Key: key, Value: value})
		}
		m.Properties = p
		var s admin.Stored
		if err := q.ask(http.MethodPost, args[0], pathOf(args[0], "messages"), &m, &s); err != nil {
			return err
		}
		text := "stored in partition %d at offset %d"
		if s.Duplicate {
			text = "was stored before, in partition %d at offset %d"
		}
		return q.say(s, text, s.Partition, s.Offset)
	})
}

// payloadOf takes the message from the command line or a file.
func payloadOf(m *admin.Publish, message []string, file string, in io.Reader) error {
	if (len(message) == 0) == (file == "") {
		return errors.New("what to publish: one of MESSAGE and --file is wanted")
	}
	var payload []byte
	var err error
	switch file {
	case "":
		payload = []byte(message[0])
	case "-":
		payload, err = io.ReadAll(in)
	default:
		payload, err = os.ReadFile(file)
	}
	m.Payload, m.PayloadBase64 = admin.PayloadOf(payload)
	return err
}

func queuePeekCommand() *cobra.Command {
	var q queueOptions
	var partition, count int
	var offset uint64
	c := &cobra.Command{
		Use: "peek NAME", Short: "Look at messages without consuming them", Args: takes(1, 1),
		Long: `Look at the messages that a queue keeps, the oldest of each partition first, without consuming them. In a table the payload is cut short;
-o json has all of it, and the properties.`,
		Example: "  millrace queue peek orders\n  millrace queue peek orders.dlq -n 100 -o json\n  millrace queue peek orders --partition 2 --offset 1000 -n 1",
	}
	c.Flags().IntVarP(&partition, "partition", "p", 0, "`number` of the partition (default: one after the other)")
	c.Flags().Uint64Var(&offset, "offset", 0, "`offset` to begin at")
	c.Flags().IntVarP(&count, "count", "n", 10, "messages at most; 0: all that are there")
	return q.run(c, func(args []string) error {
		name := args[0]
		var s admin.Queue
		if err := q.ask(http.MethodGet, name, pathOf(name), nil, &s); err != nil {
			return err
		}
		if count < 0 {
			return fmt.Errorf("--count %d: less than none", count)
		}
		first, last := 0, s.Partitions-1
		if c.Flags().Changed("partition") {
			first, last = partition, partition
		}
		t := newTextTable(q.out, "PARTITION", "OFFSET", "STORED", "LEVELS", "PAYLOAD", "USER PROPERTIES")
		left := count
		for n := first; n <= last && (count == 0 || left > 0); n++ {
			err := q.peek(name, n, offset, left, t, func(shown int) { left -= shown })
			if err != nil {
				return q.named(name, err)
			}
		}
		if !t.begun && !q.json() {
			return q.say(nil, "no messages")
		}
		return nil
	})
}

// peek prints messages of a partition, most at most unless it is 0, and tells how many.
func (q *queueOptions) peek(name string, partition int, offset uint64, most int, t *textTable, shown func(int)) error {
	const page = 100
	v := url.Values{"partition": {fmt.Sprint(partition)}, "offset": {fmt.Sprint(offset)}, "limit": {fmt.Sprint(page)}}
	if most > 0 {
		v.Set("limit", fmt.Sprint(min(page, most)))
	}
	left := most
	return eachPage(q.ctx, &q.adminFlags, pathOf(name, "messages"), "offset", v, func(list []admin.Message) (bool, error) {
		if most > 0 {
			list = list[:min(len(list), left)]
			left -= len(list)
		}
		shown(len(list))
		var rows [][]string
		for i := range list {
			if q.json() {
				if err := writeJSON(q.out, &list[i]); err != nil {
					return false, err
				}
				continue
			}
			rows = append(rows, messageRow(&list[i]))
		}
		var err error
		if len(rows) > 0 {
			err = t.write(rows)
		}
		return most == 0 || left > 0, err
	})
}

func messageRow(m *admin.Message) []string {
	payload := fmt.Sprintf("%d bytes", len(m.PayloadBase64))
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
