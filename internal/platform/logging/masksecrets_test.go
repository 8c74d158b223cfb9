package logging

import "testing"

func TestTokensAreMasked(t *testing.T) {
	const token = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhbm5hIn0.NfpnMFtGLwU8Q7yv7sweVxbUTUQ4VVSi4HimuDBvgkI"
	for text, want := range map[string]string{
		"":         "",
		"anna":     "anna",
		"eyJ":      "eyJ",
		"eyJames":  "eyJames",
		token:      "eyJhbGciOi...",
		token[:60]: "eyJhbGciOi...", // a token that was already truncated
		"user " + token + " and " + token + ", eyJa": "user eyJhbGciOi... and eyJhbGciOi..., eyJa",
	} {
		if got := Masked(text); got != want {
			t.Errorf("%q becomes %q, want %q", text, got, want)
		}
	}
}
