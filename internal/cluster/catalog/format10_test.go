package catalog

import (
	"errors"
	"reflect"
	"testing"
)

// The commands of format 10 are accepted and rejected as they were, and their state survives a
// snapshot.
func TestFormat10Commands(t *testing.T) {
	table := Empty()
	create := (&Change{Create: &CreateQueue{Name: "jobs", Settings: DefaultSettings()}}).Encode()
	for _, step := range []struct {
		command string
		err     error
	}{
		{`{"create":{"byte_quota":1048576,` + string(create[len("\x01"+`{"create":{`):]), nil},
		{`{"join_backlog":{"name":"$share/acme:a/$tenants/acme/t","create":true,"max_of_tenant":1}}`, nil},
		{`{"join_backlog":{"name":"$share/acme:b/$tenants/acme/t","create":true,"max_of_tenant":1}}`, ErrTooManyBacklogs},
		{`{"apply":{"previous":0,"version":{"number":1},"replaced":{"log.level":"aa"}}}`, nil},
		{`{"apply":{"previous":1,"version":{"number":2},"replaced":{"log.level":"bb"}}}`, nil},
	} {
		if _, err := table.Apply([]byte("\x01" + step.command)); !errors.Is(err, step.err) {
			t.Fatalf("%s: %v", step.command, err)
		}
	}
	snapshot, err := table.Snapshot(nil)
	if err == nil {
		table, err = Restore(snapshot)
	}
	if err != nil {
		t.Fatal(err)
	}
	if got := table.Configuration.Replaced; !reflect.DeepEqual(got, map[string][]string{"log.level": {"aa", "bb"}}) || table.FindQueue("jobs").ByteQuota != 1<<20 {
		t.Errorf("replaced values %v, quota %v", got, table.FindQueue("jobs").ByteQuota)
	}
	if _, err := table.Apply((&Change{Apply: &ApplyConfiguration{Previous: 2, Version: &ConfigVersion{Number: 3}}}).Encode()); err != nil || table.Configuration.Replaced != nil {
		t.Errorf("a new version leaves %v: %v", table.Configuration.Replaced, err)
	}
}
