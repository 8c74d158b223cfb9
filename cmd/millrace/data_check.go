package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/vfs"
)

func dataCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "data",
		Short: "Look after a folder that a node keeps its data in",
		Args:  takes(0, 0),
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(dataCheckCommand())
	return c
}

func dataCheckCommand() *cobra.Command {
	var s configFlags
	var output string
	c := &cobra.Command{
		Use:   "check",
		Short: "Read all data of a stopped node and name all that is damaged",
		Long: `Read everything in the folder of a node that does not run, and verify it: the checksum of every record of the log and of
every table of the applied state, that no record is missing, that log and state fit together, and that the node could start from them.
Nothing is changed. The status is 1 if anything is wrong, or if a node has the folder.`,
		Example: `  millrace data check --data millrace-data
  millrace data check -c /etc/millrace/millrace.yaml -o json`,
		Args: takes(0, 0),
		RunE: func(c *cobra.Command, _ []string) error {
			if err := textOrJSON(output); err != nil {
				return err
			}
			conf, err := s.load()
			if err != nil {
				return err
			}
			return dataCheck(c.OutOrStdout(), conf.Node.DataDir, output == "json")
		},
	}
	s.place(c.Flags())
	c.Flags().StringVarP(&output, "output", "o", "text", "`format` of what is printed: text or json")
	return c
}

func dataCheck(w io.Writer, dir string, asJSON bool) error {
	rep, err := millrace.CheckData(dir)
	if err != nil {
		return cannotUse(dir, err)
	}
	if asJSON {
		e := json.NewEncoder(w)
		e.SetIndent("", "  ")
		err = e.Encode(rep)
	} else {
		err = printData(w, rep)
	}
	if n := len(rep.Problems); n > 0 {
		return errors.Join(err, fmt.Errorf("%s: damaged in %d places", dir, n))
	}
	return err
}

// cannotUse says why the folder of a node cannot be looked at or written to.
func cannotUse(dir string, err error) error {
	if errors.Is(err, vfs.ErrLocked) {
		return fmt.Errorf("%s: in use by another process: stop the node first, or say --data FOLDER", dir)
	}
	return fmt.Errorf("%s: %w", dir, err)
}

// printData says what was looked at, what is wrong, and what to do about it.
func printData(w io.Writer, rep *millrace.DataReport) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	l := &rep.Log
	fmt.Fprintf(t, "folder\t%s\n", rep.Dir)
	fmt.Fprintf(t, "format\t%d\n", rep.Format)
	fmt.Fprintf(t, "log\t%d records of %d groups, %s in %d segments, %d free\n",
		l.Records, l.Groups, readable(l.Bytes), l.Segments-l.FreeSegments, l.FreeSegments)
	if l.Interrupted {
		fmt.Fprintln(t, "\tits end is that of a crash or a backup: what was being written is dropped at the start")
	}
	if s := rep.State; s != nil {
		fmt.Fprintf(t, "state\t%d sessions, %d subscriptions, %d messages for them, %d retained; %s in %d tables; without what only the log has yet\n",
			s.Sessions, s.Subscriptions, s.Messages, s.Retained, readable(s.Bytes), s.Tables)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if len(rep.Problems) == 0 {
		_, err := fmt.Fprintln(w, "sound")
		return err
	}
	for _, p := range rep.Problems {
		at := p.File
		if p.Offset != nil {
			at += fmt.Sprintf(" at offset %d", *p.Offset)
		}
		fmt.Fprintf(w, "damaged: %s: %s\n", at, p.What)
	}
	_, err := fmt.Fprint(w, `The node does not start on it. Keep the folder as it is, test the disk, and restore the last backup to another folder:
  millrace restore FILE --data FOLDER
`)
	return err
}

// readable is a number of bytes for people.
func readable(n int64) string {
	const unit = 1 << 10
	if n < unit {
		return fmt.Sprintf("%d B", n)
	}
	value, name := float64(n)/unit, "KiB"
	for _, next := range []string{"MiB", "GiB", "TiB"} {
		if value < unit {
			break
		}
		value, name = value/unit, next
	}
	return fmt.Sprintf("%.1f %s", value, name)
}
