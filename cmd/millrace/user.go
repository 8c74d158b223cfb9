package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/base32"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access"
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

By default, the commands edit the password file of the node running on this machine, and the
node reloads it immediately. Use --config, --data or --file to edit a different file.

The reload is the same as "millrace reload", so it also applies any pending changes to the
node's configuration file, ACL rules and certificates.`,
		Example: `  millrace user add anna
  millrace pub -u anna greetings/world hello        # prompts for the password
  millrace user add --generate sensor-1 sensor-2    # prints NAME PASSWORD`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(userAddCommand(), userPasswordCommand(), userRemoveCommand(), userListCommand())
	return c
}

// bind adds the shared flags to c and returns c. When c runs, it locates the password file and then
// calls runCommand with the command's arguments.
func (u *userOptions) bind(c *cobra.Command, runCommand func(args []string) error) *cobra.Command {
	u.addLocationFlags(c.Flags())
	u.node.addFlags(c.Flags())
	c.Flags().StringVarP(&u.path, "file", "f", "", "password `file` to use; Mosquitto password files are supported")
	c.RunE = func(c *cobra.Command, args []string) error {
		u.c = c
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
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		var info admin.AccessInfo
		err = u.node.call(ctx, http.MethodGet, "/api/v1/access", nil, &info)
		if errors.Is(err, errAdminCAWithoutTLS) {
			return err
		}
		if err == nil && info.Users != "" && (chosen == "" || sameFile(chosen, info.Users)) {
			u.path, u.running = info.Users, true
			return nil
		}
	}
	if u.path = chosen; chosen == "" {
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

// editAndReload edits the password file and, if a running node uses it, makes the node reload it.
func (u *userOptions) editAndReload(edit func(*access.UserFile) error) error {
	if err := os.MkdirAll(filepath.Dir(u.path), 0o700); err != nil {
		return err
	}
	if err := access.EditUsers(u.path, edit); err != nil {
		return err
	}
	if !u.running {
		fmt.Fprintf(u.c.ErrOrStderr(), "updated %s; found no running node that uses this file. The change takes effect when you start the node or run millrace reload\n", u.path)
		return nil
	}
	if err := u.node.call(u.c.Context(), http.MethodPost, "/api/v1/reload", nil, nil); err != nil {
		return fmt.Errorf("updated %s, but the reload failed and the node is still using the previous users: %w", u.path, err)
	}
	return nil
}

func userAddCommand() *cobra.Command {
	u := new(userOptions)
	var groups []string
	var super bool
	c := u.bind(&cobra.Command{
		Use:     "add NAME...",
		Short:   "Add a user, prompting for the password",
		Args:    argRange(1, math.MaxInt),
		Example: "  millrace user add anna --group operators\n  echo \"$PASSWORD\" | millrace user add --stdin anna",
	}, func(names []string) error {
		first := false
		err := u.setPasswords(names, func(f *access.UserFile, name string, h access.PasswordHash) error {
			if f.Find(name) != nil {
				return fmt.Errorf("user %s already exists; run millrace user passwd %s to change the password", name, name)
			}
			first = first || len(f.Users()) == 0
			return f.Set(&access.User{Name: name, Hash: h, Groups: groups, Superuser: super})
		})
		if err == nil && first {
			fmt.Fprintln(u.c.ErrOrStderr(), "Clients must now authenticate with a username and password. To also allow anonymous clients, set access.anonymous: true.")
		}
		return err
	})
	u.addPasswordFlags(c)
	c.Flags().StringSliceVarP(&groups, "group", "g", nil, "add the user to this `group` (repeatable)")
	c.Flags().BoolVar(&super, "superuser", false, "make the user a superuser, which bypasses all ACL rules")
	return c
}

func userPasswordCommand() *cobra.Command {
	u := new(userOptions)
	c := u.bind(&cobra.Command{
		Use:   "passwd NAME...",
		Short: "Change a user's password",
		Args:  argRange(1, math.MaxInt),
	}, func(names []string) error {
		return u.setPasswords(names, func(f *access.UserFile, name string, h access.PasswordHash) error {
			user := f.Find(name)
			if user == nil {
				return fmt.Errorf("user %s not found in %s", name, u.path)
			}
			user.Hash = h
			return f.Set(user)
		})
	})
	u.addPasswordFlags(c)
	return c
}

// setPasswords reads or generates a password for each name and passes the password's hash to the
// set callback. Prompting and hashing, which are slow, finish before the file is edited.
func (u *userOptions) setPasswords(names []string, set func(f *access.UserFile, name string, h access.PasswordHash) error) error {
	if len(names) > 1 && !u.generate {
		return errors.New("more than one username was given; pass a single username, or use --generate to generate a password for each")
	}
	hashes, drawn := make([]access.PasswordHash, len(names)), make([]string, len(names))
	for i, name := range names {
		password, hash := []byte(nil), access.HashPassword
		if u.generate {
			drawn[i] = generatePassword()
			password, hash = []byte(drawn[i]), access.HashSecret
		} else {
			var err error
			if password, err = u.readPassword(name); err != nil {
				return err
			}
		}
		if u.scram {
			var err error
			if hashes[i], err = access.HashSCRAM(password); err != nil {
				return err
			}
			continue
		}
		hashes[i] = hash(password)
	}
	err := u.editAndReload(func(f *access.UserFile) error {
		for i, name := range names {
			if err := set(f, name, hashes[i]); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil || !u.generate {
		return err
	}
	for i, name := range names {
		fmt.Fprintln(u.c.OutOrStdout(), name, drawn[i])
	}
	return nil
}

// generatePassword returns a password with 120 random bits. It uses lowercase base32 to avoid
// characters that look alike.
func generatePassword() string {
	var b [15]byte
	rand.Read(b[:])
	return strings.ToLower(base32.StdEncoding.EncodeToString(b[:]))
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
		return u.editAndReload(func(f *access.UserFile) error {
			for _, name := range names {
				if !f.Remove(name) {
					return fmt.Errorf("user %s not found in %s; no changes were made", name, u.path)
				}
			}
			return nil
		})
	})
}

func userListCommand() *cobra.Command {
	u := new(userOptions)
	var output string
	c := u.bind(&cobra.Command{Use: "list", Short: "List users and their groups", Args: argRange(0, 0)}, func([]string) error {
		f, err := access.OpenUsers(u.path)
		if err != nil {
			return err
		}
		return printUsers(u.c.OutOrStdout(), output, f.Users())
	})
	c.Flags().StringVarP(&output, "output", "o", "text", "output `format`: text or json")
	return c
}

// userListEntry is a user in the output of `millrace user list -o json`.
type userListEntry struct {
	Name      string   `json:"name"`
	Groups    []string `json:"groups"`
	Superuser bool     `json:"superuser"`
}

func printUsers(w io.Writer, output string, users []*access.User) error {
	switch output {
	case "json":
		lines := json.NewEncoder(w)
		for _, u := range users {
			if err := lines.Encode(userListEntry{u.Name, append([]string{}, u.Groups...), u.Superuser}); err != nil {
				return err
			}
		}
		return nil
	case "text":
		rows := make([][]string, len(users))
		for i, u := range users {
			may := ""
			if u.Superuser {
				may = "yes"
			}
			rows[i] = []string{u.Name, strings.Join(u.Groups, ","), may}
		}
		return newTextTable(w, "USER", "GROUPS", "SUPERUSER").write(rows)
	}
	return fmt.Errorf("invalid --output %s: must be text or json", output)
}
