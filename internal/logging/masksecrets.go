package logging

import "strings"

// Masked takes JSON Web Tokens out of a text, but for their first letters: some clients give theirs
// as the user name, and whoever reads it could log in.
func Masked(s string) string {
	const begin, shown = "eyJ", 10 // of every header, which is a JSON object
	done := 0
	var b strings.Builder
	for {
		at := strings.Index(s[done:], begin)
		if at < 0 {
			break
		}
		at += done
		end := at + len(begin)
		for end < len(s) && ofToken(s[end]) {
			end++
		}
		// header, claims and signature; what was cut short counts, too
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

func ofToken(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '-' || c == '_' || c == '.'
}
