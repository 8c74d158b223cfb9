package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

func backupCommand() *cobra.Command {
	var o adminFlags
	var file string
	var partial bool
	c := &cobra.Command{
		Use:   "backup",
		Short: "Back up a running node to a file",
		Long: `Back up the queues, sessions, retained messages, users and ACL rules of a running node.
The backup is a consistent snapshot from a point in time after the command started. The
node keeps serving clients during the backup.

In a cluster, one backup is enough if the node has a replica of every queue and session.
If no node does, back up each node with --partial and restore the backups together.

The backup is verified while it downloads. It is written to FILE.part and renamed to FILE
once it is complete and synced to disk.`,
		Example: `  millrace backup -f millrace.backup
  millrace backup -a http://10.0.0.7:18083 --token-file admin.token -f millrace.backup
  millrace backup -f - | ssh vault 'cat > millrace.backup'`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error {
			ctx, stop := interruptible(c)
			defer stop()
			return backup(ctx, &o, file, partial, c.OutOrStdout(), newProgressLine(c.ErrOrStderr(), "backup"))
		},
	}
	o.addFlags(c.Flags())
	o.addConfigFlag(c)
	c.Flags().StringVarP(&file, "file", "f", "", "output `file`, which must not exist; use - for standard output")
	_ = c.MarkFlagRequired("file") // cannot fail: the flag is defined above
	c.Flags().BoolVar(&partial, "partial", false, "allow an incomplete backup if some queues or sessions have no replica on this node or have no quorum")
	return c
}

// backup downloads a backup to file, or to out if file is "-". It verifies the data while
// downloading.
func backup(ctx context.Context, o *adminFlags, file string, partial bool, out io.Writer, p *progressLine) error {
	var f *os.File
	if file != "-" {
		if _, err := os.Lstat(file); !errors.Is(err, os.ErrNotExist) {
			return errors.Join(err, fmt.Errorf("backup file %s already exists; remove it or choose another --file", file))
		}
		var err error
		if f, err = os.OpenFile(file+".part", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600); err != nil {
			return err
		}
		out = f
	}
	info, err := copyBackup(ctx, o, partial, out, p)
	if f != nil {
		err = commitFile(f, file, err)
	}
	if err != nil {
		return err
	}
	p.printLine("backed up node %s at %s: %d files, %s when restored", info.Node, info.Time.Format(time.RFC3339), info.Files, formatBytes(info.Bytes))
	if info.Unconfirmed > 0 {
		p.printLine("partial backup: %d Raft groups have no quorum; their latest writes may be missing", info.Unconfirmed)
	}
	if info.Lacks > 0 {
		p.printLine("partial backup: %d Raft groups have no replica on this node; a restore also needs backups of other nodes", info.Lacks)
	}
	return nil
}

func copyBackup(ctx context.Context, o *adminFlags, partial bool, out io.Writer, p *progressLine) (*millrace.BackupInfo, error) {
	path := "/api/v1/backup"
	if partial {
		path += "?partial=true"
	}
	answer, err := o.request(ctx, http.MethodPost, path, nil)
	if e, ok := errors.AsType[*apiError](err); ok && e.Code == adminapi.CodePartialBackup {
		return nil, fmt.Errorf("%s; back up each node with --partial and restore the backups together", strings.TrimPrefix(e.Message, "queue: "))
	}
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	w := bufio.NewWriterSize(out, 256<<10)
	info, err := millrace.VerifyBackup(io.TeeReader(answer.Body, w), p.showBytes)
	if err == nil {
		// Copy any trailing bytes that verification did not read. They are part of the backup.
		_, err = io.Copy(w, answer.Body)
	}
	return info, errors.Join(err, w.Flush())
}

// commitFile syncs and closes f and renames it to name. If err is not nil or one of these steps
// fails, it removes the file instead.
func commitFile(f *os.File, name string, err error) error {
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	d, err := os.Open(filepath.Dir(name))
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

func restoreCommand() *cobra.Command {
	var s configFlags
	var verify, isDrill bool
	c := &cobra.Command{
		Use:   "restore FILE...",
		Short: "Restore a backup to a data directory",
		Long: `Restore a backup to the data directory of a stopped node. The directory must be empty or
not exist. Use - as FILE to read from standard input.

All data is verified and synced to disk before the directory becomes usable. A corrupt or
truncated backup leaves no data behind.

A backup of a cluster node is restored as the first node of a new cluster. Other nodes then
join it with empty data directories. To restore partial backups, pass the backups of several
nodes of the same cluster. Data missing from the first backup is taken from the others.

The restored node continues the original: its inbound connectors take over their sessions
and consumer groups. For a copy that runs next to the original, pass --drill.`,
		Example: `  millrace restore millrace.backup --data millrace-data
  millrace restore millrace.backup --verify
  millrace restore millrace.backup --drill --data spare
  millrace restore n1.backup n2.backup n3.backup --data millrace-data
  ssh vault cat millrace.backup | millrace restore - -c /etc/millrace/millrace.yaml`,
		Args: argRange(1, 100),
		RunE: func(c *cobra.Command, args []string) error {
			conf, err := s.load()
			if err != nil {
				return err
			}
			backups := make([]io.Reader, len(args))
			for i, name := range args {
				in := c.InOrStdin()
				if name != "-" {
					f, err := os.Open(name)
					if err != nil {
						return err
					}
					defer f.Close()
					in = f
				}
				backups[i] = bufio.NewReaderSize(in, 256<<10)
			}
			if verify {
				p := newProgressLine(c.ErrOrStderr(), "verify")
				for i, in := range backups {
					if err := reportRestore(p, "verified")(millrace.VerifyBackup(in, p.showBytes)); err != nil {
						return fmt.Errorf("%s: %w", args[i], err)
					}
				}
				return nil
			}
			p := newProgressLine(c.ErrOrStderr(), "restore")
			restore := millrace.Restore
			if isDrill {
				restore = millrace.RestoreDrill
			}
			info, err := restore(backups[0], conf.Node.DataDir, p.showBytes, backups[1:]...)
			if errors.Is(err, millrace.ErrIncomplete) {
				err = fmt.Errorf("%w; also pass the backups of the other nodes", err)
			}
			if errors.Is(err, vfs.ErrLocked) {
				err = fmt.Errorf("%w, or choose another directory with --data", dataDirError(conf.Node.DataDir, err))
			}
			err = reportRestore(p, "restored to "+conf.Node.DataDir)(info, err)
			if err == nil {
				warnUnusedAccessFiles(p, conf)
			}
			return err
		},
	}
	s.addLocationFlags(c.Flags())
	c.Flags().BoolVar(&isDrill, "drill", false, "restore a copy that runs no connectors, and so takes over nothing from the original")
	c.Flags().BoolVar(&verify, "verify", false, "verify the backup without restoring it")
	return c
}

// reportRestore returns a function that handles the result of a restore or verification. On
// success, that function prints a summary of the backup, followed by statusText,
// such as "verified". On failure, it returns the error unchanged.
func reportRestore(p *progressLine, statusText string) func(info *millrace.BackupInfo, err error) error {
	return func(info *millrace.BackupInfo, err error) error {
		if err != nil {
			return err
		}
		p.printLine("backup of node %s taken at %s, %d files, %s: %s", info.Node, info.Time.Format(time.RFC3339), info.Files, formatBytes(info.Bytes), statusText+describeEmptied(info.Emptied))
		return nil
	}
}

// warnUnusedAccessFiles prints a warning if access.users or access.rules points to a file other
// than the restored one.
func warnUnusedAccessFiles(p *progressLine, conf *millrace.Config) {
	own := *conf
	own.Access.Users, own.Access.Rules = "", ""
	for _, f := range []struct{ key, named, restored string }{
		{configuration.UsersKey, conf.Access.Users, configuration.Path(&own, configuration.UsersKey)},
		{configuration.RulesKey, conf.Access.Rules, configuration.Path(&own, configuration.RulesKey)},
	} {
		if f.named != "" && f.restored != "" {
			p.printLine("%s is set to %s, so the node will ignore the restored file %s; copy the restored file to the configured path, or remove the setting", f.key, f.named, f.restored)
		}
	}
}

// progressLine prints the progress and the result of a long operation. Progress appears only on a
// terminal, on one line that is overwritten.
type progressLine struct {
	w        io.Writer
	label    string
	terminal bool
	last     time.Time
	showing  bool // whether a progress line is on the screen
}

func newProgressLine(w io.Writer, what string) *progressLine {
	return &progressLine{w: w, label: what, terminal: isTerminal(w) && os.Getenv("TERM") != "dumb"}
}

// showElapsed displays the duration of an operation whose progress is unknown, from its second
// second on. Nothing else may write to the terminal before the first call of hide has returned.
func showElapsed(w io.Writer, what string) (hide func()) {
	p, began := newProgressLine(w, what), time.Now()
	ctx, cancel := context.WithCancel(context.Background())
	var showing sync.WaitGroup
	showing.Go(func() {
		for clock.Sleep(ctx, time.Second) {
			p.showText("%s: %s", what, time.Since(began).Round(time.Second))
		}
		p.erase()
	})
	return func() {
		cancel()
		showing.Wait()
	}
}

// showBytes displays progress in bytes. It redraws at most every 200 ms, so it is cheap to call
// often.
func (p *progressLine) showBytes(done, total int64) {
	const each = 200 * time.Millisecond
	now := time.Now()
	if !p.terminal || now.Sub(p.last) < each {
		return
	}
	p.last, p.showing = now, true
	if total == 0 { // the size is unknown
		p.showText("%s: %s", p.label, formatBytes(done))
		return
	}
	fmt.Fprintf(p.w, "\r%s: %s of %s, %d %%\x1b[K", p.label, formatBytes(done), formatBytes(total), 100*done/max(total, 1))
}

// showText replaces the progress line with the formatted text.
func (p *progressLine) showText(format string, args ...any) {
	if p.terminal {
		p.showing = true
		fmt.Fprintf(p.w, "\r"+format+"\x1b[K", args...)
	}
}

// erase removes the progress line from the screen.
func (p *progressLine) erase() {
	if p.showing {
		fmt.Fprint(p.w, "\r\x1b[K")
		p.showing = false
	}
}

func (p *progressLine) printLine(format string, args ...any) {
	p.erase()
	fmt.Fprintf(p.w, format+"\n", args...)
}
