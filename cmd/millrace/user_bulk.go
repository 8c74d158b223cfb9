package main

import (
	"cmp"
	"context"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"regexp"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// userFilter holds the flags that select users.
type userFilter struct{ users.Query }

func (f *userFilter) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&f.Search, "search", "", "only users whose name contains this `text`")
	c.Flags().StringVarP(&f.Group, "group", "g", "", "only members of this `group`")
	c.Flags().StringVar(&f.Tenant, "tenant", "", "only users of this `tenant`")
}

func (f *userFilter) parameters() url.Values {
	all := url.Values{"search": {f.Search}, "group": {f.Group}, "tenant": {f.Tenant}}
	maps.DeleteFunc(all, func(_ string, v []string) bool { return v[0] == "" })
	return all
}

func userImportCommand() *cobra.Command {
	u := new(userOptions)
	var o users.ImportOptions
	var output string
	var keepOld, revokeOld bool
	c := u.bind(&cobra.Command{
		Use:   "import FILE",
		Short: "Create, update or remove many users from a CSV file",
		Long: `Create, update or remove the users in a CSV file, or in standard input if FILE is -. If a row is
invalid, no user is changed.

The first row names the columns: username, and any of password, password_hash, groups, superuser
and tenant. An existing user keeps the fields that have no column. The separator is a comma, a
semicolon or a tab.

For users from EMQX, with the columns user_id, password_hash, salt and is_superuser, name the
algorithm with --hex-hash.

A password in the file takes tens of milliseconds to hash, unless you pass --fast-hash.

A new password applies from the next login, because the file may only repeat the current one. The
command prints how many connections stay open. To close them in the same import, pass --revoke-old.`,
		Example: "  millrace user import devices.csv --generate > passwords.csv\n  millrace user import stolen.csv --mode remove",
		Args:    argRange(1, 1),
	}, func(args []string) error {
		if output != "text" && output != "json" {
			return fmt.Errorf("invalid --output %s: must be text or json", output)
		}
		b, err := u.readBatch(args[0], o)
		if err == nil && len(b.Rows) > 0 {
			u.warnAboutMosquitto(hasOnlyMosquittoHashes(b))
			b.OldPassword = chooseOldPassword(keepOld, revokeOld)
			err = u.apply(b)
		}
		if err != nil {
			return err
		}
		result := adminapi.DescribeImport(b)
		result.AffectedConnections = u.affected
		if output == "json" {
			return json.NewEncoder(u.c.OutOrStdout()).Encode(result)
		}
		fmt.Fprintf(u.c.ErrOrStderr(), "users changed: %d\n", result.Changed)
		if o.Mode == users.ImportRemove {
			u.reportQueued(namesOf(b))
		}
		if !o.Generate {
			return nil
		}
		rows := [][]string{{"username", "password"}}
		for _, generated := range result.Passwords {
			rows = append(rows, []string{generated.User, generated.Password})
		}
		return csv.NewWriter(u.c.OutOrStdout()).WriteAll(rows)
	})
	c.Flags().StringVar((*string)(&o.Mode), "mode", "create", "`action` for each user: create, update, upsert (create or update) or remove")
	c.Flags().BoolVar(&o.Generate, "generate", false, "generate a password for each row without one, and print them as CSV")
	c.Flags().StringVar(&o.HexHash, "hex-hash", "", "`algorithm` of hexadecimal hashes: sha256 or sha512 with the position of the salt (:prefix, :suffix or :disable), or PBKDF2 as in pbkdf2-sha256:4096")
	c.Flags().BoolVar(&o.FastHash, "fast-hash", false, "store the file's passwords with the fast hash; they must be random and at least 20 characters long")
	c.Flags().BoolVar(&keepOld, "keep-old", false, "also accept each replaced password, until an import with --revoke-old")
	c.Flags().BoolVar(&revokeOld, "revoke-old", false, "refuse the users' old passwords, also those of a rotation, and disconnect the clients that use them")
	c.MarkFlagsMutuallyExclusive("keep-old", "revoke-old")
	c.Flags().StringVarP(&output, "output", "o", "text", "output `format`: text or json")
	return c
}

func (u *userOptions) readBatch(path string, o users.ImportOptions) (*users.Batch, error) {
	in, progress := u.c.InOrStdin(), &byteProgress{line: newProgressLine(u.c.ErrOrStderr(), "reading users")}
	defer progress.line.erase()
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		if info, err := f.Stat(); err == nil {
			progress.total = info.Size()
		}
		in = f
	}
	return users.ReadBatch(u.c.Context(), io.TeeReader(in, progress), o)
}

// byteProgress shows how many bytes have been written to it. total is 0 if it is unknown.
type byteProgress struct {
	line        *progressLine
	done, total int64
}

func (p *byteProgress) Write(b []byte) (int, error) {
	p.done += int64(len(b))
	p.line.showBytes(p.done, p.total)
	return len(b), nil
}

var linePrefix = regexp.MustCompile(`(?m)^line \d+: `)

// upload applies a batch with at least one row through the admin API. An interrupt cancels only the
// transfer. Afterwards the node may apply the batch, so generated passwords must not be lost.
func (u *userOptions) upload(b *users.Batch) error {
	progress := newProgressLine(u.c.ErrOrStderr(), "")
	progress.showText("storing %d users", len(b.Rows))
	defer progress.erase()
	ctx := u.c.Context()
	body, w := io.Pipe()
	defer body.Close()
	// The goroutine exits when body is closed.
	go func() { w.CloseWithError(cmp.Or(b.WriteCSV(w), context.Cause(ctx))) }()
	query := url.Values{"mode": {string(b.Mode)}}
	// A node of feature level 0 refuses the parameter.
	if b.OldPassword != "" && b.OldPassword != users.KeepConnections {
		query.Set("old_password", string(b.OldPassword))
	}
	response, err := u.node.request(context.WithoutCancel(ctx), http.MethodPost, "/api/v1/user-import?"+query.Encode(), body)
	if failure, ok := errors.AsType[*apiError](err); ok && b.Rows[0].Line == 0 {
		failure.Message = linePrefix.ReplaceAllString(failure.Message, "")
	}
	if err != nil {
		return err
	}
	// The batch is applied, so an unreadable report must not cost the generated passwords.
	_ = json.NewDecoder(response.Body).Decode(&u.affected)
	return response.Body.Close()
}

func userExportCommand() *cobra.Command {
	u := new(userOptions)
	var filter userFilter
	c := u.bind(&cobra.Command{
		Use: "export", Short: "Print users with their password hashes as CSV", Args: argRange(0, 0),
		Example: "  millrace user export --tenant acme > acme.csv",
	}, func([]string) error {
		out := u.c.OutOrStdout()
		if !isTerminal(out) {
			progress := &byteProgress{line: newProgressLine(u.c.ErrOrStderr(), "exporting users")}
			defer progress.line.erase()
			out = io.MultiWriter(out, progress)
		}
		if u.path != "" {
			f, err := users.Open(u.path)
			if err != nil {
				return err
			}
			return users.Export(out, f.Users(filter.Query))
		}
		response, err := u.node.request(u.c.Context(), http.MethodGet, "/api/v1/user-export?"+filter.parameters().Encode(), nil)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		_, err = io.Copy(out, response.Body)
		return err
	})
	filter.addFlags(c)
	return c
}
