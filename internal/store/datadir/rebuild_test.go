package datadir

import (
	"reflect"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

func TestRebuildFileIsStable(t *testing.T) {
	d := must[*Dir](t)(Open(vfs.OS{}, t.TempDir()))
	defer d.Close()
	check(t, d.Write("REBUILD", `{"cluster":"c","folder":"f","cause":"bad checksum","predecessors":[3,6]}`+"\n"))
	want := Rebuild{Cluster: "c", Folder: "f", Cause: "bad checksum", Predecessors: []uint64{3, 6}}
	if got := must[Rebuild](t)(d.ReadRebuild(Identity{})); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
