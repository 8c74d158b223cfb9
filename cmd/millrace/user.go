package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/node/accessfiles"
	"github.com/millrace-mq/millrace/internal/node/admin"
)

// userOptions holds the flags and state shared by the `millrace user` subcommands.
type userOptions struct {
	configFlags
	path      string // path of the password file
	node      adminFlags
	running   bool // whether a running node uses the password file
	fromStdin bool
	generate  bool
	scram     bool
	c         *cobra.Command
}

func userCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "user",
		Short: "Manage users and passwords for client authentication",
		Long: `Manage the usernames and passwords that MQTT clients authenticate with.

By default, the commands change the users of the running node through its admin API, which
takes effect immediately. If no node is running, they edit its password file. Use --config,
--data or --file to edit a different file.

If the node cannot write its password file, the commands edit the file and reload the node.
Like "millrace reload", that also applies any pending changes to its configuration.`,
		Example: `  millrace user add anna
  millrace pub -u anna greetings/world hello        # prompts for the password
  millrace user add --generate sensor-1 sensor-2    # prints NAME PASSWORD`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(userAddCommand(), userPasswordCommand(), userRemoveCommand(), userListCommand(), userImportCommand(), userExportCommand())
	return c
}

// bind adds the shared flags to c and returns c. When c runs, it locates the password file and then
// calls runCommand with the command's arguments.
func (u *userOptions) bind(c *cobra.Command, runCommand func(args []string) error) *cobra.Command {
	u.addLocationFlags(c.Flags())
	u.node.addFlags(c.Flags())
	c.Flags().StringVarP(&u.path, "file", "f", "", "password `file` to use; Mosquitto password files are supported")
	c.RunE = func(c *cobra.Command, args []string) error {
		u.c, u.node.errs = c, c.ErrOrStderr()
		if err := u.locate(c.Context()); err != nil {
			return err
		}
		return runCommand(args)
	}
	return c
}

// addPasswordFlags adds the flags that select how passwords are read and hashed.
func (u *userOptions) addPasswordFlags(c *cobra.Command) {
	c.Flags().BoolVar(&u.fromStdin, "stdin", false, "read the password from the first line of standard input")
	c.Flags().BoolVar(&u.generate, "generate", false, "generate a random password for each user and print it as NAME PASSWORD. Recommended for large device fleets, because the broker verifies generated passwords in microseconds")
	c.Flags().BoolVar(&u.scram, "scram", false, "store the password for SCRAM-SHA-256 authentication, which lets MQTT 5 clients authenticate without sending the password")
	c.MarkFlagsMutuallyExclusive("stdin", "generate")
}

// locate determines the path of the password file and whether a running node uses it.
func (u *userOptions) locate(ctx context.Context) error {
	conf, err := u.load()
	if err != nil {
		return err
	}
	chosen := u.path
	if chosen == "" && (u.file != "" || u.data != "") {
		chosen = accessfiles.Users(conf, true)
	}
	if explicit := u.c.Flags().Changed("admin") || os.Getenv("MILLRACE_ADMIN_URL") != ""; explicit || conf.Admin.Address != "" {
		if !explicit {
			u.node.url, u.node.token = dialAddress(conf.Admin.Address), string(conf.Admin.Token)
		}
		usesTLS := !explicit && conf.Admin.TLS.Cert != ""
		if usesTLS {
			u.node.url = "https://" + u.node.url
		}
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		var info admin.AccessInfo
		err = u.node.call(ctx, http.MethodGet, "/api/v1/access", nil, &info)
		_, isRefused := errors.AsType[*apiError](err)
		if errors.Is(err, errAdminCAWithoutTLS) || err != nil && chosen == "" && (u.c.Flags().Changed("admin") || isRefused || errors.Is(err, context.DeadlineExceeded)) {
			return err
		}
		if isRefused && u.path == "" {
			return fmt.Errorf("%w; to edit the file without the running node, pass --file %s", err, chosen)
		}
		if usesTLS && err != nil && !errors.Is(err, syscall.ECONNREFUSED) && u.path == "" {
			return err
		}
		if err == nil && info.Users != "" && (chosen == "" || sameFile(chosen, info.Users)) {
			u.path = info.Users
			u.running = true
			return nil
		}
	}
	u.path = chosen
	if chosen == "" {
		u.path = accessfiles.Users(conf, true)
	}
	return nil
}

// dialAddress returns the address for connecting to a local listener. It replaces an empty or
// unspecified host with localhost.
func dialAddress(address string) string {
	host, port, err := net.SplitHostPort(address)
	if ip := net.ParseIP(host); err == nil && (host == "" || ip != nil && ip.IsUnspecified()) {
		return net.JoinHostPort("localhost", port)
	}
	return address
}

// sameFile reports whether two paths refer to the same file. The file does not have to exist.
func sameFile(a, b string) bool {
	a, errA := filepath.Abs(a)
	b, errB := filepath.Abs(b)
	if errA != nil || errB != nil {
		return false
	}
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return a == b || errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

const firstUserNotice = "Clients must now authenticate with a username and password. To also allow anonymous clients, set access.anonymous: true."

// hasNoUsers reports whether the running node is known to have no users.
func (u *userOptions) hasNoUsers() bool {
	var page admin.Page[admin.Account]
	err := u.node.call(u.c.Context(), http.MethodGet, "/api/v1/users?limit=1", nil, &page)
	return err == nil && len(page.Items) == 0
}

// apply changes the users, and makes a running node use them.
func (u *userOptions) apply(b *users.Batch) error {
	if u.running {
		isFirst := u.hasNoUsers()
		err := u.upload(b)
		if err == nil && isFirst {
			fmt.Fprintln(u.c.ErrOrStderr(), firstUserNotice)
		}
		if failure, ok := errors.AsType[*apiError](err); !ok || failure.Code != "read_only" {
			return err
		} else if _, missing := os.Stat(u.path); missing != nil { // the node is on another machine
			return err
		}
	}
	first := false
	edit := func(f *users.File) error {
		first = f.Len() == 0
		if err := b.Apply(f); err != nil {
			return fmt.Errorf("%w to %s", err, u.path)
		}
		return context.Cause(u.c.Context())
	}
	if err := os.MkdirAll(filepath.Dir(u.path), 0o700); err != nil {
		return err
	}
	if err := users.Edit(u.path, edit); err != nil {
		return err
	}
	if first {
		defer fmt.Fprintln(u.c.ErrOrStderr(), firstUserNotice)
	}
	if !u.running {
		fmt.Fprintf(u.c.ErrOrStderr(), "updated %s; found no running node that uses this file. The change takes effect when you start the node or run millrace reload\n", u.path)
		return nil
	}
	if err := u.node.call(context.WithoutCancel(u.c.Context()), http.MethodPost, "/api/v1/reload", nil, nil); err != nil {
		return fmt.Errorf("updated %s, but the reload failed and the node is still using the previous users: %w", u.path, err)
	}
	return nil
}

func userAddCommand() *cobra.Command {
	u := new(userOptions)
	var user users.User
	c := u.bind(&cobra.Command{
		Use:     "add NAME...",
		Short:   "Add a user, prompting for the password",
		Args:    argRange(1, math.MaxInt),
		Example: "  millrace user add anna --group operators\n  echo \"$PASSWORD\" | millrace user add --stdin anna",
	}, func(names []string) error {
		return u.setPasswords(&users.Batch{Mode: users.ImportCreate, Columns: users.Columns(), Rows: userRows(names, user)})
	})
	u.addPasswordFlags(c)
	c.Flags().StringSliceVarP(&user.Groups, "group", "g", nil, "add the user to this `group` (repeatable)")
	c.Flags().StringVar(&user.Tenant, "tenant", "", "confine the user's clients to this `tenant`; * gives a backend access to all tenants")
	c.Flags().BoolVar(&user.Superuser, "superuser", false, "make the user a superuser, which bypasses all ACL rules")
	return c
}

func userPasswordCommand() *cobra.Command {
	u := new(userOptions)
	c := u.bind(&cobra.Command{
		Use:   "passwd NAME...",
		Short: "Change a user's password",
		Args:  argRange(1, math.MaxInt),
	}, func(names []string) error {
		return u.setPasswords(&users.Batch{Mode: users.ImportUpdate, Columns: []string{"username", "password_hash"}, Rows: userRows(names, users.User{})})
	})
	u.addPasswordFlags(c)
	return c
}

// userRows returns a copy of user for each name.
func userRows(names []string, user users.User) (rows []users.BatchRow) {
	for _, user.Name = range names {
		rows = append(rows, users.BatchRow{User: user})
	}
	return rows
}

// setPasswords reads or generates a password for each row, and applies the batch. Prompting and
// hashing, which are slow, finish before the file is edited.
func (u *userOptions) setPasswords(b *users.Batch) (err error) {
	if len(b.Rows) > 1 && !u.generate {
		return errors.New("more than one username was given; pass a single username, or use --generate to generate a password for each")
	}
	u.warnAboutMosquitto(u.generate && !u.scram)
	for i := range b.Rows {
		row, password, hash := &b.Rows[i], []byte(nil), users.HashPassword
		if u.generate {
			row.Generated = users.GeneratePassword()
			password, hash = []byte(row.Generated), users.HashSecret
		} else if password, err = u.readPassword(row.Name); err != nil {
			return err
		}
		if u.scram {
			row.Hash, err = users.HashSCRAM(password)
		} else {
			row.Hash = hash(password)
		}
		if err = cmp.Or(err, context.Cause(u.c.Context())); err != nil {
			return err
		}
	}
	if err := u.apply(b); err != nil {
		return err
	}
	out := bufio.NewWriter(u.c.OutOrStdout())
	for _, generated := range admin.DescribeImport(b).Passwords {
		fmt.Fprintln(out, generated.User, generated.Password)
	}
	return out.Flush()
}

// maxPassword is the longest password that MQTT can carry, in bytes.
const maxPassword = 65535

// readPassword reads a password from standard input with --stdin, and otherwise prompts for it
// twice on the terminal.
func (u *userOptions) readPassword(name string) ([]byte, error) {
	in := u.c.InOrStdin()
	if u.fromStdin {
		line, err := bufio.NewReader(io.LimitReader(in, maxPassword+2)).ReadString('\n')
		if err != nil && err != io.EOF {
			return nil, err
		}
		return validatePassword([]byte(strings.TrimRight(line, "\r\n")))
	}
	a, err := openPasswordPrompt(in, u.c.ErrOrStderr())
	if err != nil {
		return nil, err
	}
	if a == nil {
		return nil, errors.New("cannot prompt for a password without a terminal; use --stdin or --generate")
	}
	defer a.close()
	password, err := a.read("Password for " + name + ": ")
	if err == nil {
		password, err = validatePassword(password)
	}
	if err != nil {
		return nil, err
	}
	again, err := a.read("Confirm password: ")
	if err == nil && string(again) != string(password) {
		err = errors.New("passwords do not match; no changes were made")
	}
	return password, err
}

func validatePassword(password []byte) ([]byte, error) {
	if len(password) == 0 || len(password) > maxPassword {
		return nil, fmt.Errorf("the password must be 1 to %d bytes long; no changes were made", maxPassword)
	}
	return password, nil
}

func userRemoveCommand() *cobra.Command {
	u := new(userOptions)
	return u.bind(&cobra.Command{
		Use:     "remove NAME...",
		Aliases: []string{"rm", "delete"},
		Short:   "Remove users and disconnect their clients",
		Args:    argRange(1, math.MaxInt),
	}, func(names []string) error {
		u.warnAboutMosquitto(true)
		return u.apply(&users.Batch{Mode: users.ImportRemove, Columns: []string{"username"}, Rows: userRows(names, users.User{})})
	})
}

func userListCommand() *cobra.Command {
	u := new(userOptions)
	var output string
	var filter userFilter
	c := u.bind(&cobra.Command{Use: "list", Short: "List or search users", Args: argRange(0, 0), Example: "  millrace user list --search sensor-12 --tenant acme"}, func([]string) error {
		users, err := u.list(&filter)
		if err != nil {
			return err
		}
		return printUsers(u.c.OutOrStdout(), output, users)
	})
	filter.addFlags(c)
	c.Flags().StringVarP(&output, "output", "o", "text", "output `format`: text or json")
	return c
}

func (u *userOptions) list(filter *userFilter) (all []admin.Account, err error) {
	if u.running {
		parameters := filter.parameters()
		parameters.Set("limit", "1000")
		err = eachPage(u.c.Context(), &u.node, "/api/v1/users", "after", parameters, func(page []admin.Account) (bool, error) {
			all = append(all, page...)
			return true, nil
		})
		return all, err
	}
	f, err := users.Open(u.path)
	if err != nil {
		return nil, err
	}
	for user := range f.Users(filter.Query) {
		all = append(all, admin.DescribeUser(user))
	}
	return all, nil
}

func printUsers(w io.Writer, output string, users []admin.Account) error {
	switch output {
	case "json":
		lines := json.NewEncoder(w)
		for _, u := range users {
			if err := lines.Encode(u); err != nil {
				return err
			}
		}
		return nil
	case "text":
		columns := []string{"USER", "GROUPS", "SUPERUSER"}
		if slices.ContainsFunc(users, func(u admin.Account) bool { return u.Tenant != "" }) {
			columns = append(columns, "TENANT")
		}
		rows := make([][]string, len(users))
		for i, u := range users {
			may := ""
			if u.Superuser {
				may = "yes"
			}
			rows[i] = []string{u.Name, strings.Join(u.Groups, ","), may, u.Tenant}[:len(columns)]
		}
		return newTextTable(w, columns...).write(rows)
	}
	return fmt.Errorf("invalid --output %s: must be text or json", output)
}
