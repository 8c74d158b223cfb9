package logging

import "strings"

// Masked returns s with each JSON Web Token shortened to its first characters. Some clients send
// their token as the username, and anyone who could read it in the log could use it to
// authenticate.
func Masked(s string) string {
	// A JWT header is a JSON object, so its base64 form starts with this prefix.
	const begin, shown = "eyJ", 10
	done := 0
	var b strings.Builder
	for {
		at := strings.Index(s[done:], begin)
		if at < 0 {
			break
		}
		at += done
		end := at + len(begin)
		for end < len(s) && isTokenChar(s[end]) {
			end++
		}
		// A token has the form header.claims.signature. Require only one dot, so that truncated
		// tokens match too.
		if strings.Contains(s[at:end], ".") && end-at > shown {
			b.WriteString(s[done:at] + s[at:at+shown] + "...")
		} else {
			b.WriteString(s[done:end])
		}
		done = end
	}
	if done == 0 {
		return s
	}
	return b.String() + s[done:]
}

func isTokenChar(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '-' || c == '_' || c == '.'
}
