package emqx

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestVariablesOverrideTheFiles(t *testing.T) {
	data := t.TempDir()
	if err := os.Mkdir(filepath.Join(data, "configs"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(data, "configs", "cluster.hocon"), []byte(`listeners.tcp.default.bind = "127.0.0.1:3"`), 0o600); err != nil {
		t.Fatal(err)
	}
	const bind = `listeners.tcp.default.bind = "127.0.0.1:1"`
	const users = "authentication = [{mechanism = password_based, backend = built_in_database}]"
	convert := func(text string, env ...string) (settings, notes string) {
		r, err := Conf(text, "c", Deployment{Env: env})
		if err != nil {
			return "", err.Error()
		}
		for line := range strings.Lines(r.YAML()) {
			if line, _, _ = strings.Cut(line, "#"); strings.TrimSpace(line) != "" {
				settings += strings.TrimSpace(line) + "\n"
			}
		}
		return settings, strings.Join(r.Notes, "\n")
	}
	for _, c := range []struct {
		text, same, note string
		env              []string
	}{
		{bind, bind, "no EMQX_* variables", []string{"EMQX_HOST=a", "OTHER__A=b"}},
		{bind, `listeners.tcp.default.bind = "127.0.0.1:2"`, "imported: EMQX_LISTENERS__TCP__DEFAULT__BIND", []string{"EMQX_LISTENERS__TCP__DEFAULT__BIND=127.0.0.1:2"}},
		{"", `listeners.tcp.default.bind = "127.0.0.1:3"`, "also imported", []string{"EMQX_NODE__DATA_DIR=" + data}},
		{"authentication = []", users, "", []string{"EMQX_AUTHENTICATION__1__MECHANISM=password_based", `EMQX_AUTHENTICATION__1__BACKEND="built_in_database"`}},
		{"", users, "", []string{"EMQX_AUTHENTICATION=[{mechanism = password_based, backend = built_in_database}]"}},
	} {
		got, notes := convert(c.text, c.env...)
		if want, _ := convert(c.same); got == "" || got != want || !strings.Contains(notes, c.note) {
			t.Errorf("%s: got\n%s\n%s\nwant\n%s", c.env, got, notes, want)
		}
	}
	for _, variable := range []string{"EMQX_NOVEL__OPTION=1", "EMQX_NODE__COOKIE=a#b"} {
		name, _, _ := strings.Cut(variable, "=")
		if got, refusal := convert("", variable); got != "" || !strings.Contains(refusal, name) {
			t.Errorf("%s: got %s\n%s", variable, got, refusal)
		}
	}
}
