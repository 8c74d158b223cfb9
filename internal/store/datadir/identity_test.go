package datadir

import (
	"errors"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
)

// A directory keeps its identity when it is reopened.
func TestIdentity(t *testing.T) {
	fs := memdisk.New()
	open := func() *Dir { return must[*Dir](t)(Open(fs, "/d")) }
	d := open()
	fresh := must[Identity](t)(d.Identity())
	if fresh.IsMember() || fresh.Folder == "" {
		t.Fatalf("a new folder is %+v", fresh)
	}
	check(t, d.Close())
	d = open()
	if again := must[Identity](t)(d.Identity()); again != fresh {
		t.Errorf("a new folder is %+v at the second start, was %+v", again, fresh)
	}
	member := fresh
	member.Bootstrap()
	check(t, d.SetIdentity(member))
	check(t, d.Close())
	d = open()
	if again := must[Identity](t)(d.Identity()); again != member || !again.IsMember() || again.Node != 1 {
		t.Errorf("a member is %+v at the next start, was %+v", again, member)
	}
	check(t, d.Close())
}

// A directory with data but no IDENTITY file becomes the first node of a new cluster.
func TestIdentityOfRestoredData(t *testing.T) {
	fs := memdisk.New()
	check(t, fs.MkdirAll("/d/log"))
	d := must[*Dir](t)(Open(fs, "/d"))
	id := must[Identity](t)(d.Identity())
	if !id.IsMember() || id.Node != 1 {
		t.Errorf("it is %+v", id)
	}
	if again := must[Identity](t)(d.Identity()); again != id {
		t.Errorf("then %+v", again)
	}
	check(t, d.Close())
}

func TestMalformedIdentity(t *testing.T) {
	for _, text := range []string{"", "x", "millrace identity\ncluster -\nnode 1\nfolder a\n", "millrace identity\ncluster a\nnode 0\nfolder a\n", "millrace identity\ncluster a\n"} {
		fs := memdisk.New()
		check(t, fs.MkdirAll("/d"))
		put(t, fs, "/d/IDENTITY", text)
		d := must[*Dir](t)(Open(fs, "/d"))
		if id, err := d.Identity(); !errors.Is(err, ErrIdentity) {
			t.Errorf("%q: %+v, %v", text, id, err)
		}
		check(t, d.Close())
	}
}
