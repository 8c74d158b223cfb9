package main

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/admin"
)

// deliveryExplanation is why a client, or a message to it, fares as it does.
type deliveryExplanation struct {
	Findings  []string            `json:"findings"`
	Client    *admin.ClientDetail `json:"client,omitempty"`
	Refusals  []admin.Refusal     `json:"refusals"`
	Message   *admin.PastMessage  `json:"message,omitempty"`
	Receivers []deliveryOutcome   `json:"receivers,omitempty"`
}

func explainCommand() *cobra.Command {
	var q queueOptions
	var past pastMessageQuery
	c := &cobra.Command{
		Use:   "explain [CLIENT|ADDRESS [TOPIC]]",
		Short: "Say why a client was refused, or where a message is",
		Long: `Say why a client was refused, or why a message does not reach it: from what the node knows of its session, its
subscriptions and what it was refused in the last hour. With an IP address it is about the clients that connect from
there. "millrace trace" shows what happens from now on.

With --topic, --at or --payload it is about a message that was published: who did, and what has become of it for each
subscriber, or for the one client that is named. It says what of that is recorded, and what is inferred.`,
		Example: `  millrace explain sensor-7
  millrace explain 10.0.0.7
  millrace explain dashboard factory/1/temperature
  millrace explain --topic factory/1/temperature --at 14:32
  millrace explain dashboard --payload order-4711`,
		Args: func(c *cobra.Command, words []string) error {
			if past.wanted() {
				return takes(0, 1)(c, words)
			}
			return takes(1, 2)(c, words)
		},
	}
	c.Flags().StringVarP(&past.filter, "topic", "t", "", "the last message to topics that match this `filter`")
	c.Flags().Var(&past.at, "at", "the message that is nearest to this time: "+momentHelp)
	c.Flags().StringVar(&past.part, "payload", "", "the last message that has this `text` in its payload")
	return q.run(c, func(args []string) error {
		var x deliveryExplanation
		var err error
		if past.wanted() {
			err = q.explainPast(&x, &past, strings.Join(args, ""))
		} else if _, notAddress := netip.ParseAddr(args[0]); notAddress == nil {
			if len(args) > 1 {
				return errors.New("a message is for a client: write its identifier, not an address")
			}
			err = q.explainAddress(&x, args[0])
		} else {
			err = q.explainClient(&x, args[0], strings.Join(args[1:], ""))
		}
		if err != nil {
			return err
		}
		if q.json() {
			return writeJSON(q.out, &x)
		}
		_, err = fmt.Fprintln(q.out, strings.Join(x.Findings, "\n"))
		return err
	})
}

func (x *deliveryExplanation) find(format string, args ...any) {
	x.Findings = append(x.Findings, fmt.Sprintf(format, args...))
}

func (q *queueOptions) explainAddress(x *deliveryExplanation, address string) error {
	var page admin.Page[admin.Refusal]
	if err := q.call(q.ctx, http.MethodGet, "/api/v1/refusals?address="+url.QueryEscape(address), nil, &page); err != nil {
		return err
	}
	if x.refused(page.Items); len(page.Items) == 0 {
		x.find("This node has refused nothing to %s in the last hour. If a client there cannot connect, its packets do not get here.", address)
	}
	return nil
}

func (q *queueOptions) explainClient(x *deliveryExplanation, id, topic string) error {
	var c admin.ClientDetail
	var f *apiError
	err := q.call(q.ctx, http.MethodGet, admin.PathOf("/api/v1/clients", id), nil, &c)
	if errors.As(err, &f) && f.Code == "not_found" {
		x.find("%s is not connected to this node, and has no session here: nothing is kept for it.", visible(id))
		var page admin.Page[admin.Refusal]
		if err := q.call(q.ctx, http.MethodGet, "/api/v1/refusals?client="+url.QueryEscape(id), nil, &page); err != nil {
			return err
		}
		if x.refused(page.Items); len(page.Items) == 0 {
			x.find("It was refused nothing in the last hour either. If it tries to connect, it does not get here, or has another identifier.")
		}
		return nil
	}
	if err != nil {
		return err
	}
	x.Client = &c
	x.session(&c)
	x.refused(c.Refusals)
	if topic != "" {
		return q.explainMessage(x, topic)
	}
	return nil
}

// session says how a client is, and what holds its messages up.
func (x *deliveryExplanation) session(c *admin.ClientDetail) {
	name := visible(c.ID)
	if c.Connected {
		x.find("%s is connected from %s since %s.", name, c.Address, clockOf(c.Since))
	} else {
		x.find("%s is away. Its session ends at %s; until then messages of QoS 1 and 2 wait for it, and those of QoS 0 are lost.", name, clockOf(c.Ends))
	}
	switch {
	case c.Waiting > 0 && c.Connected && c.InFlight > 0:
		x.find("%d messages wait, as it has %d that it does not acknowledge.", c.Waiting, c.InFlight)
	case c.Waiting > 0 && c.Connected:
		x.find("%d messages wait, as it does not read what it is sent.", c.Waiting)
	case c.Waiting > 0:
		x.find("%d messages wait.", c.Waiting)
	}
	if c.Subscriptions == 0 {
		x.find("It subscribes to nothing, so it gets nothing.")
	}
}

// refused says what was refused, and why.
func (x *deliveryExplanation) refused(list []admin.Refusal) {
	x.Refusals = append([]admin.Refusal{}, list...)
	for _, r := range list {
		when := "at " + clockOf(r.Last)
		if r.Times > 1 {
			when = fmt.Sprintf("%d times, last %s", r.Times, when)
		}
		text := fmt.Sprintf("%s %s: %s", r.What, when, r.Reason)
		if r.Client != "" {
			text = visible(r.Client) + ": " + text
		}
		for _, more := range []string{r.About, r.Detail} {
			if more != "" {
				text += ", " + visible(more)
			}
		}
		x.find("%s.", text)
	}
}

// explainMessage says whether a message would reach the client.
func (q *queueOptions) explainMessage(x *deliveryExplanation, topic string) error {
	c := x.Client
	var fitting []admin.Subscription
	err := eachPage(q.ctx, &q.adminFlags, "/api/v1/subscriptions", "after", url.Values{"client": {c.ID}, "topic": {topic}}, func(page []admin.Subscription) (bool, error) {
		fitting = append(fitting, page...)
		return len(fitting) == 0, nil
	})
	if err != nil {
		return err
	}
	if len(fitting) == 0 {
		var has []string
		for _, f := range c.Filters[:min(len(c.Filters), 10)] {
			has = append(has, visible(f.Filter))
		}
		x.find("A message to %s does not reach it: it has no subscription that matches, but %s", visible(topic), strings.Join(has, ", "))
		return nil
	}
	s := fitting[0]
	err = q.mayReceive(&c.Client, topic)
	var no deniedError
	switch {
	case errors.As(err, &no):
		x.find("A message to %s matches its subscription %s, but it may not have it: %s", visible(topic), visible(s.Filter), string(no))
		return nil
	case err != nil:
		x.find("Whether it may have %s cannot be told from here: %v", visible(topic), err)
	}
	switch {
	case s.Group != "":
		x.find("A message to %s goes to one member of the group %s, by its subscription %s: it may be another client.", visible(topic), visible(s.Group), visible(s.Filter))
	case !c.Connected && s.QoS == 0:
		x.find("A message to %s matches its subscription %s, which is of QoS 0: it is lost while the client is away.", visible(topic), visible(s.Filter))
	default:
		x.find("A message to %s reaches it by its subscription %s, with QoS %d at most.", visible(topic), visible(s.Filter), s.QoS)
	}
	x.find("To see what becomes of the next one: millrace trace --client %s --topic '%s'", visible(c.ID), topic)
	return nil
}

// mayReceive asks the rules of now. The error is a denial if they say no.
func (q *queueOptions) mayReceive(c *admin.Client, topic string) error {
	may := &accessTestOptions{node: q.adminFlags, from: "127.0.0.1", PermissionQuery: access.PermissionQuery{Receive: topic}}
	may.Client.ID, may.Client.User, may.Client.Listener = c.ID, c.User, c.Listener
	if host, err := netip.ParseAddrPort(c.Address); err == nil {
		may.from = host.Addr().Unmap().String()
	}
	_, err := may.ask(q.ctx, true)
	return err
}
