package secrets

import "testing"

func TestMask(t *testing.T) {
	Register("${env:KEY}", "first-value")
	Register("${env:KEY}", "first-value-2")
	Register("db.url", "postgres://anna:p%40ss-word@db/iot")
	Register("token", "password")
	for text, want := range map[string]string{
		"open first-value-2: first-value": "open ${env:KEY}: ${env:KEY}",
		"failed with p@ss-word":           "failed with <hidden>",
		"wrong password":                  "wrong password",
	} {
		if got := Mask(text); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
