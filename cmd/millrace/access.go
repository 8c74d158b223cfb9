package main

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/accessfiles"
	"github.com/millrace-mq/millrace/internal/admin"
)

func accessCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "access",
		Short: "Find out who may do what, and why",
		Args:  takes(0, 0),
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(accessTestCommand())
	return c
}

// accessTestOptions is a question to the rules.
type accessTestOptions struct {
	configFlags
	node  adminFlags
	rules string // file
	from  string
	access.PermissionQuery
}

func accessTestCommand() *cobra.Command {
	var t accessTestOptions
	c := &cobra.Command{
		Use:   "test",
		Short: "Ask whether a client may publish or subscribe, and which rule says so",
		Long: `Ask whether a client may publish or subscribe, and which rule says so. The rules are those of the
node that runs on this machine, unless --config or --rules say another file: a new one can be tried
before the node has it. The exit status is 1 if the answer is no.`,
		Example: `  millrace access test --user anna --publish home/lamp
  millrace access test --rules new.yaml --client sensor-7 --subscribe 'sensors/#'
  millrace access test --user billing --subscribe '$queue/orders' --consumer-group billing`,
		Args: takes(0, 0),
	}
	f := c.Flags()
	t.place(f)
	t.node.flags(f)
	f.StringVar(&t.rules, "rules", "", "`file` of rules, in place of the node's")
	f.StringVarP(&t.Client.User, "user", "u", "", "user `name`; without it the client is nobody in particular")
	f.StringVarP(&t.Client.ID, "client", "i", "client", "client `identifier`")
	f.StringSliceVarP(&t.Client.Groups, "group", "g", nil, "`groups` of the user, beside those in the password file")
	f.StringSliceVar(&t.Client.Names, "certificate", nil, "`names` in the client's certificate")
	f.StringVar(&t.from, "address", "127.0.0.1", "`address` that the client comes from")
	f.StringVar(&t.Client.Listener, "listener", "mqtt", "`name` of the listener that it comes to")
	f.StringToStringVar(&t.Client.Attributes, "attribute", nil, "`NAME=VALUE`, as a token has it")
	f.StringVar(&t.Publish, "publish", "", "`topic` that it publishes to")
	f.StringVar(&t.Subscribe, "subscribe", "", "`filter` that it subscribes to")
	f.StringVar(&t.Receive, "receive", "", "`topic` of a message that it would be given")
	f.StringVar(&t.ConsumerGroup, "consumer-group", "default", "consumer `group` of a subscription to a queue")
	f.Uint8VarP(&t.QoS, "qos", "q", 0, "quality of service")
	f.BoolVarP(&t.Retain, "retain", "r", false, "the message is to be retained")
	c.MarkFlagsMutuallyExclusive("publish", "subscribe", "receive")
	c.MarkFlagsOneRequired("publish", "subscribe", "receive")
	c.RunE = func(c *cobra.Command, _ []string) error {
		answer, err := t.ask(c.Context(), c.Flags().Changed("admin"))
		if err == nil {
			fmt.Fprintln(c.OutOrStdout(), answer)
		}
		return err
	}
	return c
}

// deniedError is the result of millrace access test when the rules say no, with the reason.
type deniedError string

func (d deniedError) Error() string { return "no: " + string(d) }

// ask gives the answer if it is yes, and an error otherwise: a denial, if it is no.
func (t *accessTestOptions) ask(ctx context.Context, told bool) (string, error) {
	var err error
	if t.Client.Address, err = netip.ParseAddr(t.from); err != nil {
		return "", fmt.Errorf("--address %s: an address like 10.0.0.7 is wanted", t.from)
	}
	users, file, err := t.files(ctx, told)
	if err != nil {
		return "", err
	}
	if err := t.Join(users); err != nil {
		return "", err
	}
	d, err := t.Ask(file)
	switch {
	case err != nil:
		return "", err
	case !d.Allowed:
		return "", deniedError(d.Why)
	case d.Part:
		return "yes, in part: " + d.Why + " (--receive asks about a topic)", nil
	}
	return "yes: " + d.Why, nil
}

// files finds the password file and the rules: of the configuration that was named, else of the
// node that runs here.
func (t *accessTestOptions) files(ctx context.Context, told bool) (users, file string, err error) {
	conf, err := t.load()
	if err != nil {
		return "", "", err
	}
	users, file = accessfiles.Users(conf, true), accessfiles.Rules(conf, true)
	if t.rules != "" {
		file = t.rules
	}
	if t.rules != "" && !told || t.file != "" || t.data != "" {
		return users, file, nil
	}
	if !told && os.Getenv("MILLRACE_ADMIN_URL") == "" {
		t.node.url, t.node.token = reachable(conf.Admin.Address), conf.Admin.Token
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	var info admin.AccessInfo
	if err = t.node.call(ctx, http.MethodGet, "/api/v1/access", nil, &info); err != nil {
		return "", "", fmt.Errorf("%w; -c or --rules names a file to look into", err)
	}
	if t.rules != "" {
		info.Rules = t.rules
	}
	return info.Users, info.Rules, nil
}
