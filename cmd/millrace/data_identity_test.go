package main

import (
	"bytes"
	"io"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

func TestNewIdentity(t *testing.T) {
	path := t.TempDir()
	edit := func(change func(*datadir.Dir, *datadir.Identity)) datadir.Identity {
		dir, err := datadir.Open(vfs.OS{}, path)
		if err != nil {
			t.Fatal(err)
		}
		defer dir.Close()
		id, _ := dir.Identity()
		change(dir, &id)
		return id
	}
	assign := func() error {
		c := dataNewIdentityCommand()
		c.SetArgs([]string{"--data", path})
		c.SetOut(new(bytes.Buffer))
		c.SetErr(io.Discard)
		return c.Execute()
	}
	old := edit(func(dir *datadir.Dir, id *datadir.Identity) {
		if id.Bootstrap(); dir.SetIdentity(*id) != nil || assign() == nil {
			t.Error("the identity of a running node was changed")
		}
	})
	if err := assign(); err != nil {
		t.Fatal(err)
	}
	assigned := edit(func(dir *datadir.Dir, _ *datadir.Identity) { _ = dir.Write(datadir.NodesFile, "[{}, {}]") })
	if assigned.Cluster == old.Cluster || assigned.Folder != old.Folder || assign() == nil {
		t.Errorf("the identity changed from %+v to %+v, or that of a cluster was changed", old, assigned)
	}
}
