package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/migration"
)

// importOptions holds the flags of `millrace import`.
type importOptions struct {
	adminFlags
	adminapi.ImportParams
	output string
}

func importCommand() *cobra.Command {
	o := new(importOptions)
	c := &cobra.Command{
		Use:   "import FILE",
		Short: "Import retained messages and sessions from a mosquitto.db",
		Long: `Import the retained messages, persistent sessions, subscriptions and queued messages of a
mosquitto.db from Mosquitto 2 into a running node or cluster. Stop Mosquitto first, and
import before your clients connect. The command needs the admin role.

Everything is checked first. If the file is damaged, or an item is invalid or exceeds a
limit, nothing is imported. Existing sessions and retained messages are never replaced, so
you can repeat an interrupted import.

To convert a mosquitto.conf, use "millrace config import".`,
		Example: `  millrace import --dry-run /var/lib/mosquitto/mosquitto.db
  millrace import /var/lib/mosquitto/mosquitto.db
  millrace import --tenant acme --mount-point acme/ --anonymous 'display-*' -o json mosquitto.db`,
		Args: argRange(1, 1),
		RunE: func(c *cobra.Command, files []string) error { return o.run(c, files[0]) },
	}
	f := c.Flags()
	f.BoolVar(&o.DryRun, "dry-run", false, "check the file and print the counts, without importing")
	f.BoolVar(&o.SkipInvalid, "skip-invalid", false, "import the valid items even if others are invalid")
	f.BoolVar(&o.TrustPublishers, "trust-publishers", false, "import retained messages even if the ACL rules deny their publishers")
	f.StringVar(&o.Tenant, "tenant", "", "import the retained messages and sessions of the tenant with this `name`")
	f.BoolVar(&o.AssumeTenant, "assume-tenant", false, "also import the items of clients whose tenant is unknown, or that have none")
	f.StringVar(&o.MountPoint, "mount-point", "", "import the topics with this `prefix` into the tenant, without the prefix; - if Mosquitto had no mount_point")
	f.StringArrayVar(&o.Anonymous, "anonymous", nil, "import the session of this client `ID` without its username, so that any client can resume it; a final * matches any suffix (repeatable)")
	f.BoolVar(&o.KeepUsernames, "keep-usernames", false, "accept the usernames that Mosquitto 2.0.11 may have copied from another session")
	f.StringVarP(&o.output, "output", "o", "text", "output `format`: text or json")
	o.addFlags(f)
	return c
}

func (o *importOptions) run(c *cobra.Command, path string) error {
	if err := validateOutputFormat(o.output); err != nil {
		return err
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	query := url.Values{
		"dry_run": {strconv.FormatBool(o.DryRun)}, "skip_invalid": {strconv.FormatBool(o.SkipInvalid)},
		"trust_publishers": {strconv.FormatBool(o.TrustPublishers)}, "keep_usernames": {strconv.FormatBool(o.KeepUsernames)}, "anonymous": o.Anonymous,
		"assume_tenant": {strconv.FormatBool(o.AssumeTenant)},
	}
	if o.Tenant != "" {
		query.Set("tenant", o.Tenant)
	}
	if o.MountPoint != "" {
		query.Set("mount_point", o.MountPoint)
	}
	o.errs = c.ErrOrStderr()
	progress := newProgressLine(c.ErrOrStderr(), "")
	progress.showText("checking and importing %s", formatBytes(int64(len(data))))
	response, err := o.request(c.Context(), http.MethodPost, "/api/v1/mosquitto-import?"+query.Encode(), bytes.NewReader(data))
	progress.erase()
	var report migration.ImportReport
	if failure, ok := errors.AsType[*apiError](err); ok && failure.decodePartialResult(&report) == nil {
		return errors.Join(o.print(c, &report, failure.Code == "conflict"), err)
	} else if err != nil {
		return err
	}
	defer response.Body.Close()
	if err := json.NewDecoder(response.Body).Decode(&report); err != nil {
		return fmt.Errorf("invalid response from %s: %w", o.url, err)
	}
	return o.print(c, &report, o.DryRun)
}

// print writes a report. onlyChecked is true if nothing was imported.
func (o *importOptions) print(c *cobra.Command, r *migration.ImportReport, onlyChecked bool) error {
	if o.output == "json" {
		return writeJSON(c.OutOrStdout(), r)
	}
	first := "IMPORTED"
	if onlyChecked {
		first = "IMPORTABLE"
	}
	w := tabwriter.NewWriter(c.OutOrStdout(), 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "KIND\t%s\tEXISTING\tEXPIRED\tINVALID\n", first)
	row := func(kind string, n migration.ImportCounts) {
		fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\n", kind, n.Imported, n.Existing, n.Expired, n.Invalid)
	}
	row("retained messages", r.Retained)
	row("sessions", r.Sessions)
	row("subscriptions", r.Subscriptions)
	row("queued messages", r.Messages)
	err := w.Flush()
	printImportNotes(c.ErrOrStderr(), r)
	return err
}

func printImportNotes(w io.Writer, r *migration.ImportReport) {
	for _, problem := range r.Problems {
		fmt.Fprintln(w, "invalid:", printable(problem))
	}
	for _, warning := range r.Warnings {
		fmt.Fprintln(w, "warning:", printable(warning))
	}
	if r.Sessions.Existing > 0 {
		fmt.Fprintf(w, "note: sessions that already exist, and do not get the file's subscriptions and messages: %d\n", r.Sessions.Existing)
	}
	if r.Unowned > 0 {
		fmt.Fprintf(w, "note: sessions without a user, which any client with the client ID can resume: %d\n", r.Unowned)
	}
	if r.Shortened > 0 {
		fmt.Fprintf(w, "note: sessions whose expiry interval is lowered to limits.max_session_expiry: %d\n", r.Shortened)
	}
	if r.Sessions.Imported > 0 {
		fmt.Fprintln(w, "note: Mosquitto does not save shared subscriptions, or sessions whose last CONNECT had Clean Start; their clients must subscribe again")
	}
}
