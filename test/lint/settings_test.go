package lint

import (
	"go/types"
	"reflect"
	"testing"

	"golang.org/x/tools/go/packages"
)

// Every configuration field must be read by the node or by cmd/millrace. An unread setting would be
// validated and documented but have no effect. Fields are matched by declaration, not by name.
func TestSettingsAreUsed(t *testing.T) {
	if n := checkFieldsUsed(t, "config", "yaml", "setting %s.%s has no effect: neither the node nor cmd/millrace reads it"); n < 40 {
		t.Errorf("only %d settings found", n)
	}
}

// The node must set every field of the metrics sample. An unset metric would always be 0.
func TestMetricsAreFilled(t *testing.T) {
	if n := checkFieldsUsed(t, "node/metrics", "metric", "metric %s.%s is always 0: the node never sets it"); n < 40 {
		t.Errorf("only %d metrics found", n)
	}
}

// checkFieldsUsed checks the struct fields in the internal package pkg that have the given tag. It
// fails the test for each field that neither cmd/millrace nor a consuming package accesses, and
// returns the number of tagged fields.
func checkFieldsUsed(t *testing.T, pkg, tag, complaint string) (seen int) {
	touched := map[string]bool{}
	var schema *packages.Package
	for _, p := range typedPackages(t) {
		switch internalPath(p) {
		case "node", "node/storage", "node/membership", "node/configuration", "node/historyservice", "node/monitor",
			"queues", "cluster/catalog", "access",
			"connector", "connector/driver", "connector/kafka", "connector/mqtt", "connector/postgres", "connector/webhook":
			collectUsedFields(p, touched)
		case pkg:
			schema = p
		}
		if p.PkgPath == module+"/cmd/millrace" {
			collectUsedFields(p, touched)
		}
	}
	for _, name := range schema.Types.Scope().Names() {
		section, ok := schema.Types.Scope().Lookup(name).Type().Underlying().(*types.Struct)
		for i := 0; ok && i < section.NumFields(); i++ {
			if _, ok := reflect.StructTag(section.Tag(i)).Lookup(tag); !ok {
				continue
			}
			seen++
			if f := section.Field(i); !touched[declPosition(schema, f)] {
				t.Errorf(complaint, name, f.Name())
			}
		}
	}
	return seen
}
