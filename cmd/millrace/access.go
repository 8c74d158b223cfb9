package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

func accessCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "access",
		Short: "Test authorization (ACL) rules, and discard cached decisions",
		Args:  argRange(0, 0),
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(accessTestCommand(), accessInvalidateCommand())
	return c
}

// accessTestOptions holds the flags of `millrace access test`.
type accessTestOptions struct {
	configFlags
	node  adminFlags
	rules string // path of the ACL file, from --rules
	from  string
	access.PermissionQuery
}

func accessTestCommand() *cobra.Command {
	var t accessTestOptions
	c := &cobra.Command{
		Use:   "test",
		Short: "Check whether the ACL rules allow a client to publish or subscribe",
		Long: `Check whether a client is authorized to publish, subscribe or receive a message, and show
the ACL rule that decides.

By default, the command uses the rules and users of a running node. To test a rules
file before you deploy it, pass --rules or --config.

The exit status is 1 if the operation is denied.`,
		Example: `  millrace access test --user anna --publish home/lamp
  millrace access test --rules new.yaml --client sensor-7 --subscribe 'sensors/#'
  millrace access test --user billing --subscribe '$queue/orders' --consumer-group billing`,
		Args: argRange(0, 0),
	}
	f := c.Flags()
	t.addLocationFlags(f)
	t.node.addFlags(f)
	f.StringVar(&t.rules, "rules", "", "ACL rules `file` to test instead of the node's rules")
	f.StringVarP(&t.Client.User, "user", "u", "", "`username` of the client (default: an anonymous client)")
	f.StringVarP(&t.Client.ID, "client", "i", "client", "client `ID`")
	f.StringSliceVarP(&t.Client.Groups, "group", "g", nil, "treat the user as a member of these `groups`, in addition to those in the password file")
	f.StringSliceVar(&t.Client.Names, "certificate", nil, "`names` in the client's TLS certificate")
	f.StringVar(&t.Client.Tenant, "tenant", "", "`tenant` of the client (default: from the password file)")
	f.StringVar(&t.from, "address", "127.0.0.1", "IP `address` that the client connects from")
	f.StringVar(&t.Client.Listener, "listener", "mqtt", "`name` of the listener that the client connects to")
	f.StringToStringVar(&t.Client.Attributes, "attribute", nil, "client attributes, such as token claims, as `NAME=VALUE`")
	f.StringVar(&t.Publish, "publish", "", "test publishing to this `topic`")
	f.StringVar(&t.Subscribe, "subscribe", "", "test subscribing to this topic `filter`")
	f.StringVar(&t.Receive, "receive", "", "test receiving a message on this `topic`")
	f.StringVar(&t.ConsumerGroup, "consumer-group", "default", "consumer `group` to use when testing a queue subscription")
	f.Uint8VarP(&t.QoS, "qos", "q", 0, "QoS level: 0, 1 or 2")
	f.BoolVarP(&t.Retain, "retain", "r", false, "test with the retain flag set")
	c.MarkFlagsMutuallyExclusive("publish", "subscribe", "receive")
	c.MarkFlagsOneRequired("publish", "subscribe", "receive")
	c.RunE = func(c *cobra.Command, _ []string) error {
		answer, err := t.evaluate(c.Context(), c.Flags().Changed("admin"))
		if err == nil {
			fmt.Fprintln(c.OutOrStdout(), answer)
		}
		return err
	}
	return c
}

// deniedError reports that the ACL rules deny an operation. Its value is the reason.
type deniedError string

func (d deniedError) Error() string { return "denied: " + string(d) }

// evaluate tests the operation against the ACL rules. It returns the text to print if the operation
// is allowed, and a deniedError if it is denied. The explicit parameter is true if the user
// selected a node with --admin.
func (t *accessTestOptions) evaluate(ctx context.Context, explicit bool) (string, error) {
	var err error
	if t.Client.Address, err = netip.ParseAddr(t.from); err != nil {
		return "", fmt.Errorf("invalid --address %s: must be an IP address, such as 10.0.0.7", t.from)
	}
	var d access.Decision
	if t.rules != "" || t.data != "" || t.file != "" && !explicit {
		d, err = t.evaluateFiles(ctx, explicit)
	} else {
		d, err = t.askNode(ctx, explicit)
	}
	switch {
	case err != nil:
		return "", err
	case !d.Allowed:
		return "", deniedError(d.Why)
	case d.Part:
		return "partly allowed: " + d.Why + " (use --receive to test a specific topic)", nil
	}
	return "allowed: " + d.Why, nil
}

// evaluateFiles tests the operation against the files that the flags and the configuration name. If
// usesNode is true, the user comes from the running node.
func (t *accessTestOptions) evaluateFiles(ctx context.Context, usesNode bool) (d access.Decision, err error) {
	conf, err := t.load()
	if err != nil {
		return d, err
	}
	t.HasUsers = t.Client.User != "" || configuration.Path(conf, configuration.UsersKey) != ""
	if usesNode {
		err = t.fetchUser(ctx)
	} else {
		t.External = conf.Access.Authorization.HTTP.URL != "" || conf.Access.PostgreSQL.ACLQuery != ""
		err = t.LoadUser(configuration.Path(conf, configuration.UsersKey))
	}
	file, text := cmp.Or(t.rules, configuration.Path(conf, configuration.RulesKey)), []byte(nil)
	if err == nil && file != "" {
		text, err = textfile.Read(file)
	}
	var set *rules.Set
	if err == nil && file != "" {
		set, err = access.ParseRules(text, file)
	}
	if err != nil {
		return d, err
	}
	return t.Evaluate(file, set), nil
}

// fetchUser completes the query with what the running node knows about the user.
func (t *accessTestOptions) fetchUser(ctx context.Context) error {
	var info adminapi.AccessInfo
	if err := t.node.call(ctx, http.MethodGet, "/api/v1/access", nil, &info); err != nil || t.Client.User == "" {
		t.External = info.External
		return err
	}
	t.External = info.External
	return eachPage(ctx, &t.node, "/api/v1/users", "after", url.Values{"search": {t.Client.User}, "limit": {"1000"}}, func(page []adminapi.Account) (bool, error) {
		i := slices.IndexFunc(page, func(u adminapi.Account) bool { return u.Name == t.Client.User })
		if i >= 0 {
			u := &page[i]
			t.Client.Groups, t.Client.Tenant, t.Superuser = append(t.Client.Groups, u.Groups...), cmp.Or(t.Client.Tenant, u.Tenant), u.Superuser
		}
		return i < 0, nil
	})
}

// askNode lets the running node test the operation.
func (t *accessTestOptions) askNode(ctx context.Context, hasAddress bool) (d access.Decision, err error) {
	if err := t.locateNode(&t.node, hasAddress); err != nil {
		return d, err
	}
	c := &t.Client
	query := url.Values{
		"user": {c.User}, "client": {c.ID}, "address": {t.from}, "listener": {c.Listener}, "group": c.Groups, "tenant": {c.Tenant}, "certificate": c.Names,
		"publish": {t.Publish}, "subscribe": {t.Subscribe}, "receive": {t.Receive}, "consumer_group": {t.ConsumerGroup},
		"qos": {fmt.Sprint(t.QoS)}, "retain": {fmt.Sprint(t.Retain)},
	}
	for name, value := range c.Attributes {
		query.Add("attribute", name+"="+value)
	}
	maps.DeleteFunc(query, func(_ string, values []string) bool { return cmp.Or(values...) == "" })
	var v adminapi.Verdict
	if err := t.node.call(ctx, http.MethodGet, "/api/v1/access/test?"+query.Encode(), nil, &v); err != nil {
		return d, fmt.Errorf("%w; to test without a running node, pass --config or --rules", err)
	}
	if v.Login == "no" {
		v.Why += "; the client cannot log in: " + v.LoginWhy
	}
	return access.Decision{Allowed: v.Allowed, Part: v.Partial, Rule: v.Rule, Why: v.Why}, nil
}

func accessInvalidateCommand() *cobra.Command {
	var q adminCommand
	var all bool
	c := q.bind(&cobra.Command{
		Use: "invalidate [USER]", Short: "Apply a change in your HTTP service or PostgreSQL to connected clients", Args: argRange(0, 1),
		Long: `Discard a user's cached logins and permissions on all nodes, and check its connected clients
again. A client that could no longer log in is disconnected.

The exit status is 1 if a node did not respond.`,
		Example: "  millrace access invalidate sensor-7\n  millrace access invalidate --all",
	}, func(args []string) error {
		if all == (len(args) > 0) {
			return errors.New("pass either a username or --all")
		}
		var result adminapi.Invalidated
		if err := q.call(q.ctx, http.MethodPost, "/api/v1/access/invalidate?"+url.Values{"user": args}.Encode(), nil, &result); err != nil {
			return err
		}
		state := "the connected clients were checked again"
		if result.Pending != nil {
			state = "clients are still being checked on " + strings.Join(result.Pending, ", ")
		}
		err := q.printResult(result, "discarded the cached answers; %s", state)
		if result.Missing != nil {
			err = fmt.Errorf("no response from %s; the cached answers stay in use there until the node is reachable again", strings.Join(result.Missing, ", "))
		}
		return err
	})
	c.Flags().BoolVar(&all, "all", false, "discard the answers for all users")
	return c
}
