package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func requestCommand() *cobra.Command {
	var q adminCommand
	var r adminapi.Request
	var file string
	var timeout, expiry time.Duration
	c := &cobra.Command{
		Use: "request TOPIC [MESSAGE]", Short: "Send a command to a device and wait for its result", Args: argRange(1, 2),
		Long: `Publish a command through the admin API, and print the device's reply. An MQTT 5.0 device replies to
the Response Topic. For an MQTT 3.1.1 device, name its reply topic with --reply-topic.

With --wait, the command waits only until the broker has stored the message, or until the client
has acknowledged it. Any other outcome is an error, which names it: queued, no_subscriber,
rejected, timed_out or unknown. See docs/integrations/fleet-back-end.md for details.`,
		Example: `  millrace request chargers/7/commands '{"do":"status"}'
  millrace request chargers/7/commands reboot --client charger-7 --wait acknowledged
  millrace request meters/3/read now --reply-topic meters/3/reading`,
	}
	f := c.Flags()
	f.SortFlags = false
	f.StringVarP(&file, "file", "f", "", "read the payload from this `file`; use - for standard input")
	f.StringVar(&r.Wait, "wait", "reply", "`what` to wait for: stored, acknowledged or reply")
	f.StringVar(&r.Client, "client", "", "`ID` of the client that the command is for")
	f.StringVar(&r.ReplyTopic, "reply-topic", "", "`topic` on which the device replies (default: generated)")
	durationVar(f, &timeout, "timeout", "", 10*time.Second, "how long to wait, at most 5m")
	durationVar(f, &expiry, "expiry", "e", 0, "message expiry interval (default: the timeout)")
	return q.bindWithTenant(c, func(args []string) (err error) {
		r.Topic, r.Timeout = args[0], timeout.String()
		if r.Client != "" {
			r.Client = q.tenant.Qualify(r.Client)
		}
		if r.ReplyTopic != "" {
			r.ReplyTopic = q.tenant.Filter(r.ReplyTopic)
		}
		if r.PayloadBase64, err = loadPayload(args[1:], file, c.InOrStdin()); err != nil {
			return err
		}
		if f.Changed("expiry") {
			seconds, err := wholeSeconds("expiry", expiry)
			if err != nil {
				return err
			}
			r.Properties = &adminapi.Properties{MessageExpiry: &seconds}
		}
		var result adminapi.RequestResult
		if err := q.call(q.ctx, http.MethodPost, "/api/v1/requests", &r, &result); err != nil {
			return err
		}
		return q.printRequestResult(&result, r.Wait)
	}, globalFilter)
}

// printRequestResult prints a result. It returns an error unless the outcome is the awaited one.
func (a *adminCommand) printRequestResult(result *adminapi.RequestResult, wait string) (err error) {
	succeeded := result.Outcome == wait || result.Reply != nil
	switch reply := result.Reply; {
	case a.json():
		err = writeJSON(a.out, result)
	case reply != nil:
		_, err = fmt.Fprintln(a.out, printable(payloadText(reply.Payload, reply.PayloadBase64)))
	case succeeded:
		_, err = fmt.Fprintln(a.out, result.Outcome)
	}
	if succeeded || err != nil {
		return err
	}
	explanations := map[string]string{
		"queued":        "the client is offline, and gets the command if it connects before the expiry",
		"no_subscriber": "no subscription matches the topic",
	}
	return errors.New(result.Outcome + ": " + printable(cmp.Or(result.Detail, explanations[result.Outcome])))
}

// payloadText returns the payload of a response, which has one of the two forms.
func payloadText(text *string, binary []byte) string { return *cmp.Or(text, new(string(binary))) }
