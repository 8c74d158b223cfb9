package config

import (
	"bytes"
	"io"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func writeTemporary(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// nestKey returns the YAML that gives a key a value.
func nestKey(key, value string) string {
	parts := strings.Split(key, ".")
	return "{" + strings.Join(parts, ": {") + ": " + value + strings.Repeat("}", len(parts))
}

// Every setting rejects an empty value from each source, unless it documents a meaning for it.
func TestEmptyValues(t *testing.T) {
	forEachSetting(func(key string, f schemaField) {
		key = strings.ReplaceAll(key, "*", "a")
		sources := map[string]Source{
			"variable": {Env: []string{envVariable(key) + "="}},
			"flag":     {Flags: []Flag{{Name: "--set", Key: key, Value: " "}}},
			"file":     {File: writeTemporary(t, "empty.yaml", nestKey(key, `""`))},
			"null":     {File: writeTemporary(t, "null.yaml", nestKey(key, ""))},
		}
		if f.mayBeReference() {
			sources["variable of a file"] = Source{Env: []string{envVariable(key) + "_FILE="}}
		}
		for name, src := range sources {
			_, _, err := LoadDocument(src)
			if isRejected := err != nil && strings.Contains(err.Error(), key+": "); !f.allowsEmpty() && !isRejected {
				t.Errorf("%s: an empty %s gives %v", key, name, err)
			} else if f.allowsEmpty() && name == "variable" && err != nil {
				t.Errorf("%s documents an empty value, but: %v", key, err)
			}
		}
		if f.allowsEmpty() && (strings.HasPrefix(key, "access.") || f.value.Type() == typeSecret) {
			t.Errorf("an empty %s could turn off a protection", key)
		}
	})
}

const clusterExample = `
node: {name: n1}
limits: {max_inflight: 1024, max_queued_messages: 5}
queues:
  read_cache: 2MiB
  defaults: {max_age: 1h}
  declared: {plain: , orders: {max_depth: 7}, orders.dlq: {max_age: 2h}}
connectors:
  hook:
    url: https://example.com/secret-path
    out: ["a/#", {from: b/+, where: "payload.x in [1, 2]"}]
    header_files: {Authorization: /run/hook}
`

func TestDocumentHasTheGivenClusterSettings(t *testing.T) {
	secret := writeTemporary(t, "jwt", "from the file\n")
	c, err := Load(Source{File: writeTemporary(t, "a.yaml", clusterExample), Env: []string{"MILLRACE_ACCESS__JWT__SECRET_FILE=" + secret}})
	if err != nil {
		t.Fatal(err)
	}
	d := c.Document()
	want := strings.Fields(`access.jwt.secret connectors.hook connectors.hook.header_files connectors.hook.out connectors.hook.url limits.max_inflight
		limits.max_queued_messages queues.declared.orders queues.declared.orders.dlq queues.declared.orders.dlq.max_age queues.declared.orders.max_depth
		queues.declared.plain queues.defaults.max_age`)
	if got := slices.Sorted(maps.Keys(d)); !slices.Equal(got, want) || strings.Contains(d["access.jwt.secret"], "from the") {
		t.Errorf("got %v", d)
	}
	other := Default()
	other.Node.Name = "n2"
	whole, err := other.With(d)
	if err != nil {
		t.Fatal(err)
	}
	whole.Node.Name, whole.Queues.ReadCache = "n1", 2*MiB
	if !equalValues(reflect.ValueOf(*whole), reflect.ValueOf(*c)) || !maps.Equal(whole.Document(), d) {
		t.Errorf("another node gets %v", whole.Document())
	}

	var exported bytes.Buffer
	if err := d.WriteYAML(&exported, nil); err != nil || strings.Contains(exported.String(), "secret-path") {
		t.Fatal(err, exported.String())
	}
	again, _, err := LoadDocument(Source{File: writeTemporary(t, "b.yaml", strings.Replace(exported.String(), hidden, "secret-path", 1))})
	if err != nil || !maps.Equal(again, d) {
		t.Errorf("the export gives %v, %v", again, err)
	}
}

func TestDocumentChanges(t *testing.T) {
	before, _, err := LoadDocument(Source{File: writeTemporary(t, "a.yaml", clusterExample)})
	if err != nil {
		t.Fatal(err)
	}
	d := maps.Clone(before)
	d.Unset("queues.declared.orders")
	for key, value := range map[string]string{"queues.defaults.max_age": "3h", "history.max_age": "1h", "quotas.all.client.message_rate": "5"} {
		if err := d.Set(key, value); err != nil {
			t.Fatal(err)
		}
	}
	want := []Change{
		{"history.max_age", "change", "1d", "1h", true, nil},
		{"queues.declared.orders", "remove", "", "", false, nil},
		{"queues.declared.orders.max_depth", "remove", "7", "", false, nil},
		{"queues.declared.plain.max_age", "change", "1h", "3h", false, nil},
		{"queues.defaults.max_age", "change", "1h", "3h", false, nil},
		{"quotas.all", "add", "", "", false, nil},
		{"quotas.all.client.message_rate", "add", "", "5", false, nil},
	}
	if got := before.Diff(d); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v", got)
	}
	for key, want := range map[string]string{"node.name": "each node", "limits.max_inflite": "max_inflight", "queues.declared.a.max_dept": "max_depth", "limits": "section"} {
		if err := d.Set(key, "1"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", key, err)
		}
	}
}

// Each setting that makes a node use something on its machine is a reference.
func TestReferences(t *testing.T) {
	d := Document{}
	for key, value := range map[string]string{
		"access.jwt.secret": "${env:JWT}", "access.jwt.keys": "/keys", "access.http.url": "${file:/a/../url}", "connectors.run.url": "exec:///bin/store",
		"connectors.db.url": "postgres://db/x?sslmode=require&sslkey=%2Fkey", "connectors.db.header_files": "Authorization: /token",
	} {
		if err := d.Set(key, value); err != nil {
			t.Fatal(err)
		}
	}
	got := d.References()
	for _, r := range []Reference{{VariableReference, "JWT"}, {FileReference, "/keys"}, {FileReference, "/url"}, {ProgramReference, "/bin/store"}, {FileReference, "/key"}, {FileReference, "/token"}} {
		if got[r] == "" || len(got) != 6 {
			t.Errorf("%v lacks %v", got, r)
		}
	}
	forEachSetting(func(key string, f schemaField) {
		namesFile := strings.HasPrefix(f.doc, "File ") || strings.HasPrefix(f.doc, "PEM file") || strings.Contains(f.key, "_file")
		if f.isOfCluster && namesFile && f.tag.Get("file") == "" && key != "access.rules" {
			t.Errorf("%s lacks the tag file", key)
		}
	})
}

func TestDiffDecodesOnlyEntriesThatDiffer(t *testing.T) {
	quotas := Document{"quotas.a": entryValue, "quotas.a.anonymous": "true", "quotas.b": entryValue, "quotas.b.anonymous": "true"}
	queue := Document{"queues.declared.x.y": entryValue, "queues.declared.x.y.dlq": entryValue}
	before := maps.Clone(quotas)
	maps.Copy(before, queue)
	for key, want := range map[string][]string{
		"limits.max_inflight":            {"limits.max_inflight"},
		"quotas.b.client.message_rate":   {"quotas.b", "quotas.b.anonymous", "quotas.b.client.message_rate"},
		"queues.defaults.max_deliveries": {"queues.declared.x.y", "queues.declared.x.y.dlq", "queues.defaults.max_deliveries"},
		"queues.declared.x.y.max_depth":  {"queues.declared.x.y", "queues.declared.x.y.dlq", "queues.declared.x.y.max_depth"},
	} {
		after := maps.Clone(before)
		after[key] = "7"
		if _, kept := omitEqualEntries(before, after); !slices.Equal(slices.Sorted(maps.Keys(kept)), want) {
			t.Errorf("a change of %s keeps %v", key, kept)
		}
	}
}

func BenchmarkWriteYAML(b *testing.B) {
	for _, quotas := range []int{100, 1000} {
		d := Document{}
		for i := range quotas {
			key := "quotas.q" + strconv.Itoa(i)
			d[key], d[key+".anonymous"] = entryValue, "true"
		}
		b.Run(strconv.Itoa(quotas), func(b *testing.B) {
			for b.Loop() {
				if err := d.WriteYAML(io.Discard, nil); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
