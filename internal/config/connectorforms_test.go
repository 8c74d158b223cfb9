package config

import (
	"slices"
	"strings"
	"testing"
)

// maxHelpLength is what fits on one line of a form.
const maxHelpLength = 100

// The examples of a form's essential fields make a valid connector of its kind, and the kind
// accepts each of the other fields.
func TestConnectorFormExamplesAreValid(t *testing.T) {
	var names []string
	for _, form := range ConnectorForms() {
		names = append(names, form.Name)
		for _, other := range form.Fields {
			if other.Label == "" || len(other.Help) > maxHelpLength || other.Example == "" && other.Choices == nil && other.Kind != "true|false" {
				t.Errorf("%s: %s needs a label, one line of help and an example", form.Name, other.Key)
			}
			d := Document{}
			set := func(key, value string) {
				if err := d.Set("connectors.c."+key, value); err != nil {
					t.Fatal(err)
				}
			}
			for key, value := range form.Fixed {
				set(key, value)
			}
			for _, f := range form.Fields {
				if f.Essential || f.Key == other.Key && f.Example != "" {
					set(f.Key, f.Example)
				}
			}
			if other.Kind == "true|false" {
				set(other.Key, "true")
			}
			_, err := Default().With(d)
			if err != nil && (other.Essential || strings.Contains(err.Error(), "applies only to") && !isWithin(other.Key, "tls")) {
				t.Errorf("%s with %s: %v", form.Name, other.Key, err)
			}
		}
	}
	for _, kind := range ConnectorKinds() {
		if !slices.Contains(names, kind) {
			t.Errorf("the kind %s has no form", kind)
		}
	}
}

func TestCommonSettingsHaveValidExamples(t *testing.T) {
	for _, d := range Describe() {
		if !d.Common {
			continue
		}
		settings := Document{}
		err := settings.Set(d.Key, d.Example)
		if err == nil {
			_, err = Default().With(settings)
		}
		if err != nil || len(d.Help) > maxHelpLength {
			t.Errorf("%s: %d bytes of help, error %v", d.Key, len(d.Help), err)
		}
	}
}

func TestSetListKeepsCommas(t *testing.T) {
	d, items := Document{}, []string{"Accept: a, b"}
	if err := d.SetList("connectors.c.headers", items); err != nil || d["connectors.c"] != entryValue || !slices.Equal(d.Unresolved().Connectors["c"].Headers, items) {
		t.Errorf("got %v, %v", d, err)
	}
	for _, key := range []string{"connectors.c.url", "connectors.c", "node.allowed_files", "nothing"} {
		if d.SetList(key, items) == nil {
			t.Errorf("%s was accepted", key)
		}
	}
}
