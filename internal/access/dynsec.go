package access

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/access/users"
)

// secretFields matches the password hashes and salts in a dynamic security file. They are secret
// because they allow offline password cracking.
var secretFields = regexp.MustCompile(`("(?:encoded_password|password|salt)"\s*:\s*)("(?:[^"\\]|\\.)*")`)

// redactedPrefix starts the placeholder for a redacted hash or salt. It is followed by the index of
// that value in the file, counted from 1.
const redactedPrefix = "hidden "

// RedactRules returns the text of a rules file for display. In a dynamic security file, it replaces
// password hashes and salts with numbered placeholders.
func RedactRules(text, file string) string {
	if !users.IsDynamicSecurity(file) {
		return text
	}
	n := 0
	return secretFields.ReplaceAllStringFunc(text, func(member string) string {
		n++
		return secretFields.ReplaceAllString(member, `${1}"`+redactedPrefix+strconv.Itoa(n)+`"`)
	})
}

// UnredactRules reverses RedactRules on an edited text: it replaces each placeholder with its
// original value. The old argument is the unredacted file from before the edit.
func UnredactRules(text, old, file string) (string, error) {
	if !users.IsDynamicSecurity(file) {
		return text, nil
	}
	var restoreErr error
	had := secretFields.FindAllStringSubmatch(old, -1)
	text = secretFields.ReplaceAllStringFunc(text, func(member string) string {
		parts := secretFields.FindStringSubmatch(member)
		number, ok := strings.CutPrefix(strings.Trim(parts[2], `"`), redactedPrefix)
		if !ok {
			return member
		}
		n, err := strconv.Atoi(number)
		if err != nil || n < 1 || n > len(had) {
			restoreErr = fmt.Errorf("%s: unknown password placeholder: leave each %q value unchanged, or replace it with a new value", parts[2], redactedPrefix+"N")
			return member
		}
		return parts[1] + had[n-1][2]
	})
	return text, restoreErr
}
