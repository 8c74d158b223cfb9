package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

func dataCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "data",
		Short: "Check a node's data directory, or give it a new identity",
		Args:  argRange(0, 0),
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(dataCheckCommand(), dataNewIdentityCommand())
	return c
}

func dataCheckCommand() *cobra.Command {
	var s configFlags
	var output string
	c := &cobra.Command{
		Use:   "check",
		Short: "Check the data directory of a stopped node for corruption",
		Long: `Check the integrity of a stopped node's data directory. The command verifies that:

  - every write-ahead log record and every state table has a valid checksum
  - no log record is missing
  - the log and the state are consistent, so that the node can start

The check is read-only. The exit status is 1 if it finds a problem or if a running node is
using the directory.`,
		Example: `  millrace data check --data millrace-data
  millrace data check -c /etc/millrace/millrace.yaml -o json`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error {
			if err := validateOutputFormat(output); err != nil {
				return err
			}
			conf, err := s.load()
			if err != nil {
				return err
			}
			return dataCheck(c.OutOrStdout(), conf.Node.DataDir, output == "json")
		},
	}
	s.addLocationFlags(c.Flags())
	c.Flags().StringVarP(&output, "output", "o", "text", "output `format`: text or json")
	return c
}

func dataCheck(w io.Writer, dir string, asJSON bool) error {
	rep, err := millrace.CheckData(dir)
	if err != nil {
		return dataDirError(dir, err)
	}
	if asJSON {
		e := json.NewEncoder(w)
		e.SetIndent("", "  ")
		err = e.Encode(rep)
	} else {
		err = printData(w, rep)
	}
	if n := len(rep.Problems); n > 0 {
		return errors.Join(err, fmt.Errorf("data directory %s is damaged (problems found: %d)", dir, n))
	}
	return err
}

// dataDirError adds the data directory to err. If the directory is locked, it suggests a fix.
func dataDirError(dir string, err error) error {
	if errors.Is(err, vfs.ErrLocked) {
		return fmt.Errorf("data directory %s is in use by another process; stop the node first", dir)
	}
	return fmt.Errorf("%s: %w", dir, err)
}

// printData prints a data check report as text: the data examined, the problems found and how to
// recover.
func printData(w io.Writer, rep *millrace.DataReport) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	l := &rep.Log
	fmt.Fprintf(t, "directory\t%s\n", rep.Dir)
	fmt.Fprintf(t, "format\t%d\n", rep.Format)
	fmt.Fprintf(t, "log\t%s in %s, %s in %s, %s\n",
		pluralize(l.Records, "record"), pluralize(l.Groups, "Raft group"), formatBytes(l.Bytes),
		pluralize(l.Segments-l.FreeSegments, "segment"), pluralize(l.FreeSegments, "free segment"))
	if l.Interrupted {
		fmt.Fprintln(t, "\tthe log was not closed cleanly because the node crashed or the data comes from a backup; any incomplete write is discarded at startup")
	}
	if s := rep.State; s != nil {
		fmt.Fprintf(t, "state\t%d sessions, %d subscriptions, %d queued messages, %d retained messages; %s in %d tables. These counts exclude changes that are so far stored only in the Raft log\n",
			s.Sessions, s.Subscriptions, s.Messages, s.Retained, formatBytes(s.Bytes), s.Tables)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if len(rep.Problems) == 0 {
		_, err := fmt.Fprintln(w, "no problems found")
		return err
	}
	for _, p := range rep.Problems {
		at := p.File
		if p.Offset != nil {
			at += fmt.Sprintf(" at offset %d", *p.Offset)
		}
		fmt.Fprintf(w, "damaged: %s: %s\n", at, p.What)
	}
	_, err := fmt.Fprint(w, `The node cannot start from this data directory. Leave it unchanged, check the disk, and restore the latest backup to a new directory:
  millrace restore FILE --data DIRECTORY
`)
	return err
}

// formatBytes formats a byte count with a binary unit, such as "1.5 MiB".
func formatBytes(n int64) string { return config.Size(n).Rounded() }
