package datadir

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// used returns the data directory of a stopped node, with sessions, retained messages and queues.
func used(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	node, stop := start(t, config(dir))
	sub, pub := connect(t, node, "sub", true), connect(t, node, "pub", true)
	subscribe(t, sub, 1, "t/#", "u")
	sub.Close()
	for i := range 20 {
		publish(t, pub, "t/x", fmt.Sprint("message-", i), 1, false)
		publish(t, pub, "$queue/orders", fmt.Sprint("order-", i), 1, false)
		publish(t, pub, fmt.Sprint("lamp/", i), "lit", 1, true)
	}
	pub.Close()
	stop()
	return dir
}

func check(t *testing.T, dir string) *millrace.DataReport {
	t.Helper()
	rep, err := millrace.CheckData(dir)
	if err != nil {
		t.Fatal(err)
	}
	return rep
}

func TestCheckAcceptsHealthyDirectory(t *testing.T) {
	dir := used(t)
	rep := check(t, dir)
	if len(rep.Problems) > 0 || rep.Format != datadir.Format || rep.Log.Interrupted || rep.Log.Records < 60 || rep.State == nil {
		t.Fatalf("%+v", rep)
	}
	if s := *rep.State; s.Sessions != 2 || s.Subscriptions != 2 || s.Messages != 20 || s.Retained != 20 || s.Tables == 0 {
		t.Errorf("state: %+v", s)
	}
	_, stop := start(t, config(dir))
	if _, err := millrace.CheckData(dir); !errors.Is(err, vfs.ErrLocked) {
		t.Errorf("while a node has it: %v", err)
	}
	if second, err := millrace.Start(t.Context(), config(dir), slog.New(slog.DiscardHandler)); !errors.Is(err, vfs.ErrLocked) {
		t.Errorf("a second node: %v, %v", second, err)
	}
	if _, err := millrace.Restore(strings.NewReader(""), dir, nil); !errors.Is(err, vfs.ErrLocked) {
		t.Errorf("a restore: %v", err)
	}
	owned(t, dir)
	stop()
	owned(t, dir)
	if rep := check(t, dir); len(rep.Problems) > 0 {
		t.Errorf("after another run: %+v", rep.Problems)
	}
}

// The check reports the kind and location of any corruption, and modifies nothing.
func TestCheckNamesTheDamage(t *testing.T) {
	dir := used(t)
	for _, c := range []struct {
		name  string
		spoil func(t *testing.T, dir string) (repair func())
		want  string // substring of the expected problem report
	}{
		{"a message in the log", flip("log/*.seg", "order-7"), "log/00000001.seg at "},
		{"a table", flip("state/*.sst", "lamp/"), ".sst at 0: "},
		{"a missing table", remove("state/*.sst"), "state: L0: 00000"},
		{"a missing segment", remove("log/00000001.seg"), "log/00000002.seg at 0: "},
		{"a segment that was cut short", cut("log/00000001.seg", "order-15"), "log/00000001.seg at "},
		{"a segment that ends early", blank("log/00000001.seg", "order-15"), "log/00000001.seg at "},
		{"no log", remove("log"), "log: wal: corrupt"},
		{"no state", remove("state"), "state: the directory is missing"},
	} {
		t.Run(c.name, func(t *testing.T) {
			repair := c.spoil(t, dir)
			before := contents(t, dir)
			rep := check(t, dir)
			found := false
			for _, p := range rep.Problems {
				text := p.File
				if p.Offset != nil {
					text += fmt.Sprint(" at ", *p.Offset)
				}
				text += ": " + p.What
				t.Log(text)
				found = found || strings.Contains(text, c.want)
			}
			if !found {
				t.Errorf("no problem says %q", c.want)
			}
			if after := contents(t, dir); after != before {
				t.Errorf("the check changed the folder:\n%s\nbefore:\n%s", after, before)
			}
			if strings.HasPrefix(c.want, "log") {
				refused(t, dir)
			}
			repair()
		})
	}
	if rep := check(t, dir); len(rep.Problems) > 0 {
		t.Errorf("repaired: %+v", rep.Problems)
	}
}

// refused checks that a node does not start on a directory with a corrupt log, and that the error
// includes the fix.
func refused(t *testing.T, dir string) {
	t.Helper()
	node, err := millrace.Start(t.Context(), config(dir), slog.New(slog.DiscardHandler))
	if err == nil {
		_ = node.Stop(t.Context())
		t.Fatal("a node starts on it")
	}
	for _, want := range []string{"wal: corrupt", "millrace data check", "restore"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("the error of the start does not say %q: %v", want, err)
		}
	}
}

// cut truncates a file at the position of text, like an interrupted copy.
func cut(name, text string) func(t *testing.T, dir string) func() {
	return func(t *testing.T, dir string) func() { return rewrite(t, filepath.Join(dir, name), text, false) }
}

// blank zeroes a file from the position of text onward, keeping its length.
func blank(name, text string) func(t *testing.T, dir string) func() {
	return func(t *testing.T, dir string) func() { return rewrite(t, filepath.Join(dir, name), text, true) }
}

func rewrite(t *testing.T, name, text string, fill bool) (repair func()) {
	whole, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	at := int64(bytes.Index(whole, []byte(text)))
	if at < 0 {
		t.Fatalf("no %q in %s", text, name)
	}
	err = os.Truncate(name, at)
	if fill {
		err = errors.Join(err, os.Truncate(name, int64(len(whole))))
	}
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		if err := os.WriteFile(name, whole, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// flip flips a bit in a file at the position of text.
func flip(pattern, text string) func(t *testing.T, dir string) func() {
	return func(t *testing.T, dir string) func() {
		names, err := filepath.Glob(filepath.Join(dir, pattern))
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			data, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			if at := bytes.Index(data, []byte(text)); at >= 0 {
				turn := func() {
					f, err := os.OpenFile(name, os.O_RDWR, 0)
					if err == nil {
						data[at] ^= 1
						_, err = f.WriteAt(data[at:at+1], int64(at))
					}
					if err = errors.Join(err, f.Close()); err != nil {
						t.Fatal(err)
					}
				}
				turn()
				return turn
			}
		}
		t.Fatalf("no %s has %q", pattern, text)
		return nil
	}
}

// remove deletes a file or directory.
func remove(pattern string) func(t *testing.T, dir string) func() {
	return func(t *testing.T, dir string) func() {
		names, err := filepath.Glob(filepath.Join(dir, pattern))
		if err != nil || len(names) == 0 {
			t.Fatalf("no %s: %v", pattern, err)
		}
		away := filepath.Join(t.TempDir(), "away")
		move := func(from, to string) {
			if err := os.Rename(from, to); err != nil {
				t.Fatal(err)
			}
		}
		move(names[0], away)
		return func() {
			_ = os.RemoveAll(names[0]) // the failed start created an empty directory
			move(away, names[0])
		}
	}
}

// contents lists every file except lock files, with its size and modification time.
func contents(t *testing.T, dir string) string {
	t.Helper()
	var all strings.Builder
	err := filepath.Walk(dir, func(path string, info os.FileInfo, err error) error {
		if err == nil && !info.IsDir() && info.Name() != "LOCK" {
			fmt.Fprintln(&all, path, info.Size(), info.ModTime())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all.String()
}
