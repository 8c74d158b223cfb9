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

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// userOptions holds the flags and state shared by the `millrace user` subcommands.
type userOptions struct {
	configFlags
	path      string // of the password file, or "" for the users of a running node
	node      adminFlags
	fromStdin bool
	generate  bool
	scram     bool
	c         *cobra.Command
	affected  adminapi.AffectedConnections // by the last upload
}

func userCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "user",
		Short: "Manage users and passwords for client authentication",
		Long: `Manage the usernames and passwords that MQTT clients authenticate with.

The commands change the users of a running node or cluster through the admin API, which takes
effect immediately.

With --file, they edit a password file instead. The users of that file are read-only in the API.
A change of the file takes effect when a standalone node starts or reloads, and in a cluster
with "millrace config apply".`,
		Example: `  millrace user add anna
  millrace pub -u anna greetings/world hello        # prompts for the password
  millrace user add --generate sensor-1 sensor-2    # prints NAME PASSWORD`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(userAddCommand(), userPasswordCommand(), userRemoveCommand(), userPurgeCommand(), userListCommand(), userImportCommand(), userExportCommand())
	return c
}

// bind adds the shared flags to c and returns c. When c runs, it calls runCommand with the
// command's arguments.
func (u *userOptions) bind(c *cobra.Command, runCommand func(args []string) error) *cobra.Command {
	c.Flags().StringVarP(&u.file, "config", "c", os.Getenv("MILLRACE_CONFIG"), "take the admin API's address and token from this configuration `file` (env: MILLRACE_CONFIG)")
	u.node.addFlags(c.Flags())
	c.Flags().StringVarP(&u.path, "file", "f", "", "use this password `file` instead of the admin API; Mosquitto password files are supported")
	c.MarkFlagsMutuallyExclusive("file", "admin")
	c.RunE = func(c *cobra.Command, args []string) error {
		u.c, u.node.errs = c, c.ErrOrStderr()
		if u.path == "" {
			if err := u.locateNode(&u.node, c.Flags().Changed("admin")); err != nil {
				return err
			}
		}
		err := runCommand(args)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return fmt.Errorf("%w; to use a password file instead, pass --file", err)
		}
		return err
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

// locateNode takes the admin API's address and token from the configuration, unless the user has
// given an address.
func (c *configFlags) locateNode(node *adminFlags, hasAddress bool) error {
	if hasAddress || os.Getenv("MILLRACE_ADMIN_URL") != "" {
		return nil
	}
	return c.readAdminSettings(node)
}

// readAdminSettings takes the admin API's address and token from the configuration.
func (c *configFlags) readAdminSettings(node *adminFlags) error {
	conf, err := c.load()
	if err != nil {
		return err
	}
	if conf.Admin.Address == "" {
		return errors.New("the configuration disables the admin API; pass --admin, or work on a file")
	}
	node.url, node.token = dialAddress(conf.Admin.Address), string(conf.Admin.Token)
	if conf.Admin.TLS.Cert != "" {
		node.url = "https://" + node.url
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

const firstUserNotice = "Clients must now authenticate with a username and password. To also allow anonymous clients, set access.anonymous: true."

// hasNoUsers reports whether the running node is known to have no users.
func (u *userOptions) hasNoUsers() bool {
	var page adminapi.Page[adminapi.Account]
	err := u.node.call(u.c.Context(), http.MethodGet, "/api/v1/users?limit=1", nil, &page)
	return err == nil && len(page.Items) == 0
}

// apply changes the users of the node, or of the password file.
func (u *userOptions) apply(b *users.Batch) error {
	if u.path == "" {
		isFirst := u.hasNoUsers()
		err := u.upload(b)
		if err == nil && isFirst {
			fmt.Fprintln(u.c.ErrOrStderr(), firstUserNotice)
		}
		u.reportConnections(b.OldPassword)
		return err
	}
	if err := os.MkdirAll(filepath.Dir(u.path), 0o700); err != nil {
		return err
	}
	err := users.Edit(u.path, func(f *users.File) error {
		if err := b.Apply(f); err != nil {
			return fmt.Errorf("%w to %s", err, u.path)
		}
		return context.Cause(u.c.Context())
	})
	if err == nil {
		fmt.Fprintf(u.c.ErrOrStderr(), "updated %s; a running node uses the change after \"millrace reload\", and a cluster after \"millrace config apply\"\n", u.path)
	}
	return err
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
	for _, generated := range adminapi.DescribeImport(b).Passwords {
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
		line, err := bufio.NewReader(io.LimitReader(textfile.NewReader(in), maxPassword+2)).ReadString('\n')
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

func (u *userOptions) list(filter *userFilter) (all []adminapi.Account, err error) {
	if u.path == "" {
		parameters := filter.parameters()
		parameters.Set("limit", "1000")
		err = eachPage(u.c.Context(), &u.node, "/api/v1/users", "after", parameters, func(page []adminapi.Account) (bool, error) {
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
		account := adminapi.DescribeUser(user)
		account.Source = "file"
		all = append(all, account)
	}
	return all, nil
}

func printUsers(w io.Writer, output string, users []adminapi.Account) error {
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
		columns := []string{"USER", "SOURCE", "GROUPS", "SUPERUSER"}
		if slices.ContainsFunc(users, func(u adminapi.Account) bool { return u.Tenant != "" }) {
			columns = append(columns, "TENANT")
		}
		rows := make([][]string, len(users))
		for i, u := range users {
			may := ""
			if u.Superuser {
				may = "yes"
			}
			rows[i] = []string{u.Name, u.Source, strings.Join(u.Groups, ","), may, u.Tenant}[:len(columns)]
		}
		return newTextTable(w, columns...).write(rows)
	}
	return fmt.Errorf("invalid --output %s: must be text or json", output)
}
