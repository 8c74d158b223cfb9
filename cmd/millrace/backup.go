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
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/accessfiles"
	"github.com/millrace-mq/millrace/internal/vfs"
)

func backupCommand() *cobra.Command {
	var o adminFlags
	var file string
	var partial bool
	c := &cobra.Command{
		Use:   "backup",
		Short: "Write a backup of a running node to a file",
		Long: `Have a running node write a backup of all that it keeps: queues, sessions, retained messages, users and rules, as they were at one moment after the
command began. Clients are served meanwhile.

Of a cluster it has everything, as long as the node keeps a copy of all queues and sessions. Where none does, have each write one with --partial, and restore them together.

The backup is verified as it comes. The file gets its name when it is complete and on the disk; until then it is called FILE.part.`,
		Example: `  millrace backup -f millrace.backup
  millrace backup -a http://10.0.0.7:18083 --token-file admin.token -f millrace.backup
  millrace backup -f - | ssh vault 'cat > millrace.backup'`,
		Args: takes(0, 0),
		RunE: func(c *cobra.Command, _ []string) error {
			ctx, stop := interruptible(c)
			defer stop()
			return backup(ctx, &o, file, partial, c.OutOrStdout(), newProgressLine(c.ErrOrStderr(), "backup"))
		},
	}
	o.flags(c.Flags())
	c.Flags().StringVarP(&file, "file", "f", "", "`file` to write, which must not exist; - is standard output")
	_ = c.MarkFlagRequired("file") // there is such a flag
	c.Flags().BoolVar(&partial, "partial", false, "also if the node keeps no copy of some queues or sessions of its cluster")
	return c
}

// backup copies the node's answer to a file, and reads it as a restore would.
func backup(ctx context.Context, o *adminFlags, file string, partial bool, out io.Writer, p *progressLine) error {
	var f *os.File
	if file != "-" {
		if _, err := os.Lstat(file); !errors.Is(err, os.ErrNotExist) {
			return errors.Join(err, fmt.Errorf("--file %s: exists already", file))
		}
		var err error
		if f, err = os.OpenFile(file+".part", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600); err != nil {
			return err
		}
		out = f
	}
	info, err := copyBackup(ctx, o, partial, out, p)
	if f != nil {
		err = finish(f, file, err)
	}
	if err != nil {
		return err
	}
	p.say("backup of %s at %s: %d files, %s when restored", info.Node, info.Time.Format(time.RFC3339), info.Files, readable(info.Bytes))
	if info.Lacks > 0 {
		p.say("the node keeps no copy of %d of its cluster's logs: to restore it takes backups of other nodes as well", info.Lacks)
	}
	return nil
}

func copyBackup(ctx context.Context, o *adminFlags, partial bool, out io.Writer, p *progressLine) (*millrace.BackupInfo, error) {
	path := "/api/v1/backup"
	if partial {
		path += "?partial=true"
	}
	answer, err := o.request(ctx, http.MethodPost, path, nil)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	w := bufio.NewWriterSize(out, 256<<10)
	info, err := millrace.VerifyBackup(io.TeeReader(answer.Body, w), p.show)
	if err == nil {
		// What the verification has not needed to read belongs to it all the same.
		_, err = io.Copy(w, answer.Body)
	}
	return info, errors.Join(err, w.Flush())
}

// finish gives a file its name once it is on the disk, or removes it.
func finish(f *os.File, name string, err error) error {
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
	var verify bool
	c := &cobra.Command{
		Use:   "restore FILE...",
		Short: "Write a backup to a folder that a node can then use",
		Long: `Write a backup to the folder of a node that does not run: one that does not exist yet, or is empty. Everything is verified and on the
disk before the folder can be used; a backup that is damaged or cut short leaves nothing. FILE may be - for standard input.

That of a node of a cluster becomes the first node of a new cluster, which others then join with empty folders. Several backups are those of nodes of one cluster: what the first
does not have is taken from the others.`,
		Example: `  millrace restore millrace.backup --data millrace-data
  millrace restore millrace.backup --verify
  millrace restore n1.backup n2.backup n3.backup --data millrace-data
  ssh vault cat millrace.backup | millrace restore - -c /etc/millrace/millrace.yaml`,
		Args: takes(1, 100),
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
					if err := restored(p, "sound")(millrace.VerifyBackup(in, p.show)); err != nil {
						return fmt.Errorf("%s: %w", args[i], err)
					}
				}
				return nil
			}
			p := newProgressLine(c.ErrOrStderr(), "restore")
			info, err := millrace.Restore(backups[0], conf.Node.DataDir, p.show, backups[1:]...)
			if errors.Is(err, millrace.ErrIncomplete) {
				err = fmt.Errorf("%w. Name the backups of other nodes, too", err)
			}
			if errors.Is(err, vfs.ErrLocked) {
				err = cannotUse(conf.Node.DataDir, err)
			}
			err = restored(p, "restored to "+conf.Node.DataDir)(info, err)
			if err == nil {
				sayAccess(p, conf)
			}
			return err
		},
	}
	s.place(c.Flags())
	c.Flags().BoolVar(&verify, "verify", false, "read and verify the backup, and write nothing")
	return c
}

// restored says how it ended.
func restored(p *progressLine, how string) func(info *millrace.BackupInfo, err error) error {
	return func(info *millrace.BackupInfo, err error) error {
		if err != nil {
			return err
		}
		p.say("backup of %s at %s, %d files, %s: %s", info.Node, info.Time.Format(time.RFC3339), info.Files, readable(info.Bytes), how)
		if !info.Access {
			p.say("it is of a millrace that saved no users and no rules: nobody is let in until there are some (`millrace user add NAME`)")
		}
		return nil
	}
}

// sayAccess says where users and rules are that were restored, if the settings name other files.
func sayAccess(p *progressLine, conf *millrace.Config) {
	own := *conf
	own.Access.Users, own.Access.Rules = "", ""
	for _, f := range []struct{ key, named, restored string }{
		{"access.users", conf.Access.Users, accessfiles.Users(&own, true)}, {"access.rules", conf.Access.Rules, accessfiles.Rules(&own, true)},
	} {
		if f.named != "" && f.restored != "" {
			p.say("%s is %s, and that file counts; what was restored is in %s: copy it there, or remove the setting", f.key, f.named, f.restored)
		}
	}
}

// progressLine shows on a terminal how far something is, and at the end how it went.
type progressLine struct {
	w        io.Writer
	what     string
	terminal bool
	last     time.Time
	line     bool // one stands there unfinished
}

func newProgressLine(w io.Writer, what string) *progressLine {
	return &progressLine{w: w, what: what, terminal: terminal(w) && os.Getenv("TERM") != "dumb"}
}

// show may be called as often as anything changes.
func (p *progressLine) show(done, total int64) {
	const each = 200 * time.Millisecond
	now := time.Now()
	if !p.terminal || now.Sub(p.last) < each {
		return
	}
	p.last, p.line = now, true
	fmt.Fprintf(p.w, "\r%s: %s of %s, %d %%\x1b[K", p.what, readable(done), readable(total), 100*done/max(total, 1))
}

// count shows how many of so many are done.
func (p *progressLine) count(done, total int64) { p.note("%s: %d of %d", p.what, done, total) }

// note shows a text.
func (p *progressLine) note(format string, args ...any) {
	if p.terminal {
		p.line = true
		fmt.Fprintf(p.w, "\r"+format+"\x1b[K", args...)
	}
}

// end takes away what is shown.
func (p *progressLine) end() {
	if p.line {
		fmt.Fprint(p.w, "\r\x1b[K")
		p.line = false
	}
}

func (p *progressLine) say(format string, args ...any) {
	p.end()
	fmt.Fprintf(p.w, format+"\n", args...)
}
