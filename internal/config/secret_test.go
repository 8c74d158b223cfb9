package config

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"
)

// secretKeys returns the keys of all settings of the given type, with "x" as the entry name.
func secretKeys(t reflect.Type) (keys []string) {
	forEachSetting(func(key string, f schemaField) {
		if f.value.Type() == t {
			keys = append(keys, strings.Replace(key, "*", "x", 1))
		}
	})
	return keys
}

// A new setting whose name suggests a secret must have a type that masks it.
func TestSecretSettingsHaveSecretTypes(t *testing.T) {
	suspect := regexp.MustCompile(`(token|secret|password|authorization|url|endpoint|headers|fields)$`)
	forEachSetting(func(key string, f schemaField) {
		switch f.value.Interface().(type) {
		case string, []string:
			if suspect.MatchString(key) && key != "admin.oidc.url" {
				t.Errorf("%s must be a Secret, a URL or SecretPairs", key)
			}
		}
	})
}

func TestEmptySecretIsAnError(t *testing.T) {
	dir := t.TempDir()
	write := func(text string) string {
		path := filepath.Join(dir, fmt.Sprintf("%x", text)+".txt")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for _, key := range secretKeys(typeSecret) {
		file := envVariable(key) + "_FILE="
		sources := []Source{{Env: []string{file + dir}}, {Env: []string{file + dir + "/missing"}}, {Env: []string{file}}}
		for _, value := range []string{"", " \n", hidden} {
			nested := "{" + strings.ReplaceAll(key, ".", ": {") + fmt.Sprintf(": %q", value) + strings.Repeat("}", strings.Count(key, ".")+1)
			sources = append(sources, Source{Env: []string{file + write(value)}}, Source{Env: []string{envVariable(key) + "=" + value}},
				Source{Flags: []Flag{{"--set", key, value}}}, Source{File: write(nested)})
		}
		for _, src := range sources {
			if _, err := Load(src); err == nil || !strings.Contains(err.Error(), key+": ") {
				t.Errorf("%+v: got %v, want an error about %s", src, err, key)
			}
		}
	}
}

func TestNoOutputShowsASecret(t *testing.T) {
	values := map[reflect.Type][]string{
		typeSecret:                     {"sesame"},
		reflect.TypeFor[SecretPairs](): {"X-Key: sesame", "key=sesame", "key=sesame${username}", "Bearer sesame", "Bearer sesame==", "sesame"},
		typeURL: {
			"postgres:///iot?host=/run&password=sesame", "postgres://iot:sesame@db/iot", "postgres://iot:1/sesame@db/iot", "postgres://iot:sesame/x@db",
			"postgres://iot:sesame#@db", "postgres://iot:sesame", "host=db password=sesame", "postgres://db password=sesame", "iot:sesame@db/iot",
			"https://sesame@host", "https://host/hooks/sesame", "https://host?key=a@sesame", "https://host/%zz?key=sesame", "host/write?p=sesame",
			"kafka://a:9092,user:sesame@b:9092", "mqtt://user:sesame@", "mqtt://user:%sesame@host", "https://host#sesame",
		},
	}
	for kind, list := range values {
		for _, key := range secretKeys(kind) {
			for _, value := range list {
				c := Default()
				c.set(key, value, settingOrigin{}, newErrorCollector())
				var out bytes.Buffer
				for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%d"} {
					fmt.Fprintf(&out, verb+"\n", *c)
				}
				slog.New(slog.NewTextHandler(&out, nil)).Info("", "config", c)
				slog.New(slog.NewJSONHandler(&out, nil)).Info("", "config", c)
				fmt.Fprintln(&out, json.NewEncoder(&out).Encode(c), yaml.NewEncoder(&out).Encode(c), c.WriteYAML(&out, false), c.ListSettings(), c.Validate())
				if before, _, found := bytes.Cut(out.Bytes(), []byte("sesame")); found {
					t.Errorf("%s=%s is printed after: %s", key, value, before[max(0, len(before)-60):])
				}
			}
		}
	}
}

// Masking keeps the parts that identify an endpoint, and changed secrets are still detected.
func TestMaskedSettingsStayUseful(t *testing.T) {
	for in, want := range map[URL]string{
		"mqtts://b:8883": "mqtts://b:8883", "kafka://a:1,[::1]:2": "kafka://a:1,[::1]:2", "/etc/keys.pem": "/etc/keys.pem",
		"exec:///bin/store": "exec:///bin/store", "https://u:p@h/x": "https://h/<hidden>", "": "",
	} {
		if in.String() != want {
			t.Errorf("%s is masked as %s, want %s", string(in), in, want)
		}
	}
	a, b := Default(), Default()
	a.Admin.Token, b.Admin.Token = "a", "b"
	if reflect.DeepEqual(a.ListSettings(), b.ListSettings()) {
		t.Error("different tokens have the same digest")
	}
}
