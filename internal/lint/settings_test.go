package lint

import (
	"go/types"
	"reflect"
	"testing"

	"golang.org/x/tools/go/packages"
)

// A setting that is accepted is enforced: the node, or the command that starts it, reads each field
// of the configuration. One that nobody reads would be checked, documented, and have no effect.
// Fields are compared as the compiler knows them, not by their names.
func TestSettingsAreUsed(t *testing.T) {
	if n := everyField(t, "config", "yaml", "neither the node nor its command reads %s.%s: a setting that has no effect"); n < 40 {
		t.Errorf("only %d settings found", n)
	}
}

// A metric that is shown is counted: the node fills in each field of the sample.
func TestMetricsAreFilled(t *testing.T) {
	if n := everyField(t, "metrics", "metric", "the node does not fill in %s.%s: a metric that is always 0"); n < 40 {
		t.Errorf("only %d metrics found", n)
	}
}

// everyField reports the fields with a tag in the structs of an internal package that neither the
// command touches nor a package that is given them. It gives the number of all.
func everyField(t *testing.T, pkg, tag, complaint string) (seen int) {
	touched := map[string]bool{}
	var schema *packages.Package
	for _, p := range product(t) {
		switch inside(p) {
		case "node", "storage", "membership", "accessfiles", "history/replicated", "monitor", "queues", "catalog", "connect":
			selected(p, touched)
		case pkg:
			schema = p
		}
		if p.PkgPath == module+"/cmd/millrace" {
			selected(p, touched)
		}
	}
	for _, name := range schema.Types.Scope().Names() {
		section, ok := schema.Types.Scope().Lookup(name).Type().Underlying().(*types.Struct)
		for i := 0; ok && i < section.NumFields(); i++ {
			if _, ok := reflect.StructTag(section.Tag(i)).Lookup(tag); !ok {
				continue
			}
			seen++
			if f := section.Field(i); !touched[placeOf(schema, f)] {
				t.Errorf(complaint, name, f.Name())
			}
		}
	}
	return seen
}
