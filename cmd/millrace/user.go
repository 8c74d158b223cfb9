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
	"github.com/millrace-mq/millrace/internal/accessfiles"
	"github.com/millrace-mq/millrace/internal/admin"
)

// userOptions is what the commands below `millrace user` have in common.
type userOptions struct {
	configFlags
	path      string // of the password file
	node      adminFlags
	running   bool // a node is there that uses it
	fromStdin bool
	draw      bool
	scram     bool
	c         *cobra.Command
}

func userCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "user",
		Short: "Add, change and remove the users that clients log in as",
		Long: `Add, change and remove the users that clients log in as. They are in a password file: that of the node which runs on this
machine, unless --config, --data or --file say another. The node reads it again at once.`,
		Example: `  millrace user add anna
  millrace pub -u anna greetings/world hello        # asks for the password
  millrace user add --generate sensor-1 sensor-2    # prints NAME PASSWORD`,
		Args: takes(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(userAddCommand(), userPasswordCommand(), userRemoveCommand(), userListCommand())
	return c
}

// run completes a command with its flags and what it does, once it is known with which file.
func (u *userOptions) run(c *cobra.Command, do func(args []string) error) *cobra.Command {
	u.place(c.Flags())
	u.node.flags(c.Flags())
	c.Flags().StringVarP(&u.path, "file", "f", "", "password `file`, Mosquitto's for one")
	c.RunE = func(c *cobra.Command, args []string) error {
		u.c = c
		if err := u.locate(c.Context()); err != nil {
			return err
		}
		return do(args)
	}
	return c
}

// passwords adds the flags that say where passwords come from.
func (u *userOptions) passwords(c *cobra.Command) {
	c.Flags().BoolVar(&u.fromStdin, "stdin", false, "read the password from standard input, its first line")
	c.Flags().BoolVar(&u.draw, "generate", false, "draw passwords that nobody can guess, and print NAME PASSWORD: for devices. They are checked in microseconds, however many log in at once")
	c.Flags().BoolVar(&u.scram, "scram", false, "store the password so that 5.0 clients can prove that they have it without showing it (SCRAM-SHA-256)")
	c.MarkFlagsMutuallyExclusive("stdin", "generate")
}

// locate finds the password file, and the node that uses it.
func (u *userOptions) locate(ctx context.Context) error {
	conf, err := u.load()
	if err != nil {
		return err
	}
	chosen := u.path
	if chosen == "" && (u.file != "" || u.data != "") {
		chosen = accessfiles.Users(conf, true)
	}
	if told := u.c.Flags().Changed("admin") || os.Getenv("MILLRACE_ADMIN_URL") != ""; told || conf.Admin.Address != "" {
		if !told {
			u.node.url, u.node.token = reachable(conf.Admin.Address), conf.Admin.Token
		}
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		var info admin.AccessInfo
		err = u.node.call(ctx, http.MethodGet, "/api/v1/access", nil, &info)
		if err == nil && info.Users != "" && (chosen == "" || same(chosen, info.Users)) {
			u.path, u.running = info.Users, true
			return nil
		}
	}
	if u.path = chosen; chosen == "" {
		u.path = accessfiles.Users(conf, true)
	}
	return nil
}

// reachable is the address at which this machine finds a listener.
func reachable(address string) string {
	host, port, err := net.SplitHostPort(address)
	if ip := net.ParseIP(host); err == nil && (host == "" || ip != nil && ip.IsUnspecified()) {
		return net.JoinHostPort("localhost", port)
	}
	return address
}

// same tells whether two paths are of one file, which need not exist.
func same(a, b string) bool {
	a, errA := filepath.Abs(a)
	b, errB := filepath.Abs(b)
	if errA != nil || errB != nil {
		return false
	}
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return a == b || errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// change edits the file and has the node read it.
func (u *userOptions) change(edit func(*access.UserFile) error) error {
	if err := os.MkdirAll(filepath.Dir(u.path), 0o700); err != nil {
		return err
	}
	if err := access.EditUsers(u.path, edit); err != nil {
		return err
	}
	if !u.running {
		fmt.Fprintf(u.c.ErrOrStderr(), "%s is written; no running node uses it, so it counts from the next start, or millrace reload\n", u.path)
		return nil
	}
	if err := u.node.call(u.c.Context(), http.MethodPost, "/api/v1/reload", nil, nil); err != nil {
		return fmt.Errorf("%s is written, but the node goes on with the users of before: %w", u.path, err)
	}
	return nil
}

func userAddCommand() *cobra.Command {
	u := new(userOptions)
	var groups []string
	var super bool
	c := u.run(&cobra.Command{
		Use:     "add NAME...",
		Short:   "Add users; it asks for the password",
		Args:    takes(1, math.MaxInt),
		Example: "  millrace user add anna --group operators\n  echo \"$PASSWORD\" | millrace user add --stdin anna",
	}, func(names []string) error {
		first := false
		err := u.store(names, func(f *access.UserFile, name string, h access.PasswordHash) error {
			if f.Find(name) != nil {
				return fmt.Errorf("there is a user %s already: millrace user passwd %s changes the password", name, name)
			}
			first = first || len(f.Users()) == 0
			return f.Set(&access.User{Name: name, Hash: h, Groups: groups, Superuser: super})
		})
		if err == nil && first {
			fmt.Fprintln(u.c.ErrOrStderr(), "From now on clients need a name and a password; access.anonymous: true lets the others in as well.")
		}
		return err
	})
	u.passwords(c)
	c.Flags().StringSliceVarP(&groups, "group", "g", nil, "`group` that the user is in; may be repeated")
	c.Flags().BoolVar(&super, "superuser", false, "whether the user may do everything, whatever the rules say")
	return c
}

func userPasswordCommand() *cobra.Command {
	u := new(userOptions)
	c := u.run(&cobra.Command{
		Use:   "passwd NAME...",
		Short: "Change the password of users",
		Args:  takes(1, math.MaxInt),
	}, func(names []string) error {
		return u.store(names, func(f *access.UserFile, name string, h access.PasswordHash) error {
			user := f.Find(name)
			if user == nil {
				return fmt.Errorf("there is no user %s in %s", name, u.path)
			}
			user.Hash = h
			return f.Set(user)
		})
	})
	u.passwords(c)
	return c
}

// store gets a password for each name, and hands its hash on. All that takes time is done before
// the file is changed.
func (u *userOptions) store(names []string, set func(f *access.UserFile, name string, h access.PasswordHash) error) error {
	if len(names) > 1 && !u.draw {
		return errors.New("several names at a time only with --generate")
	}
	hashes, drawn := make([]access.PasswordHash, len(names)), make([]string, len(names))
	for i, name := range names {
		password, hash := []byte(nil), access.HashPassword
		if u.draw {
			drawn[i] = drawPassword()
			password, hash = []byte(drawn[i]), access.HashSecret
		} else {
			var err error
			if password, err = u.ask(name); err != nil {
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
	err := u.change(func(f *access.UserFile) error {
		for i, name := range names {
			if err := set(f, name, hashes[i]); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil || !u.draw {
		return err
	}
	for i, name := range names {
		fmt.Fprintln(u.c.OutOrStdout(), name, drawn[i])
	}
	return nil
}

// drawPassword makes one of 120 random bits, without letters that look alike to people.
func drawPassword() string {
	var b [15]byte
	rand.Read(b[:])
	return strings.ToLower(base32.StdEncoding.EncodeToString(b[:]))
}

// maxPassword is the longest password that MQTT can carry, in bytes.
const maxPassword = 65535

// ask gets a password from a person, who types it twice, or from a program.
func (u *userOptions) ask(name string) ([]byte, error) {
	in := u.c.InOrStdin()
	if u.fromStdin {
		line, err := bufio.NewReader(io.LimitReader(in, maxPassword+2)).ReadString('\n')
		if err != nil && err != io.EOF {
			return nil, err
		}
		return checked([]byte(strings.TrimRight(line, "\r\n")))
	}
	a, err := openAsking(in, u.c.ErrOrStderr())
	if err != nil {
		return nil, err
	}
	if a == nil {
		return nil, errors.New("there is no terminal to ask for the password: --stdin reads it from standard input, --generate draws one")
	}
	defer a.close()
	password, err := a.read("Password for " + name + ": ")
	if err == nil {
		password, err = checked(password)
	}
	if err != nil {
		return nil, err
	}
	again, err := a.read("Once more: ")
	if err == nil && string(again) != string(password) {
		err = errors.New("the two differ; nothing has changed")
	}
	return password, err
}

func checked(password []byte) ([]byte, error) {
	if len(password) == 0 || len(password) > maxPassword {
		return nil, fmt.Errorf("a password has 1 to %d bytes; nothing has changed", maxPassword)
	}
	return password, nil
}

func userRemoveCommand() *cobra.Command {
	u := new(userOptions)
	return u.run(&cobra.Command{
		Use:     "remove NAME...",
		Aliases: []string{"rm", "delete"},
		Short:   "Remove users; their connections end",
		Args:    takes(1, math.MaxInt),
	}, func(names []string) error {
		return u.change(func(f *access.UserFile) error {
			for _, name := range names {
				if !f.Remove(name) {
					return fmt.Errorf("there is no user %s in %s; nothing has changed", name, u.path)
				}
			}
			return nil
		})
	})
}

func userListCommand() *cobra.Command {
	u := new(userOptions)
	var output string
	c := u.run(&cobra.Command{Use: "list", Short: "List the users, with their groups", Args: takes(0, 0)}, func([]string) error {
		f, err := access.OpenUsers(u.path)
		if err != nil {
			return err
		}
		return printUsers(u.c.OutOrStdout(), output, f.Users())
	})
	c.Flags().StringVarP(&output, "output", "o", "text", "`format` of what is printed: text or json")
	return c
}

// userListEntry is a user as millrace user list -o json prints one.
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
				may = "everything"
			}
			rows[i] = []string{u.Name, strings.Join(u.Groups, ","), may}
		}
		return newTextTable(w, "USER", "GROUPS", "MAY").write(rows)
	}
	return fmt.Errorf("--output %s: accepted are text and json", output)
}

func reloadCommand() *cobra.Command {
	var o adminFlags
	c := &cobra.Command{
		Use:   "reload",
		Short: "Have a running node read its files again",
		Long: `Have a running node read its files again: settings, users and certificates, as SIGHUP does. What is wrong with them is said here, and
the node goes on with what it had.`,
		Args: takes(0, 0),
		RunE: func(c *cobra.Command, _ []string) error {
			return o.call(c.Context(), http.MethodPost, "/api/v1/reload", nil, nil)
		},
	}
	o.flags(c.Flags())
	return c
}
