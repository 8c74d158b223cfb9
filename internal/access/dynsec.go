package access

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

// isDynamicSecurity reports whether file belongs to Mosquitto's dynamic security plugin, based on
// its .json extension.
func isDynamicSecurity(file string) bool { return strings.EqualFold(filepath.Ext(file), ".json") }

var errDynamicSecurity = errors.New("cannot edit a Mosquitto dynamic security file: change it with mosquitto_ctrl on a Mosquitto broker, or set access.users to a password file")

// readDynamicSecurity returns the users in a dynamic security file. It supports the formats of
// Mosquitto 2.0 (separate salt and hash) and 2.1 (one encoded field). A user that is disabled or
// has no password has an empty Hash.
func readDynamicSecurity(r io.Reader, file string) (map[string]*User, error) {
	var f struct {
		Clients []struct {
			Name     string `json:"username"`
			ClientID string `json:"clientid"`
			Disabled bool   `json:"disabled"`
			Encoded  string `json:"encoded_password"`
			Password string `json:"password"`
			Salt     string `json:"salt"`
			Rounds   int    `json:"iterations"`
		} `json:"clients"`
	}
	if err := json.NewDecoder(r).Decode(&f); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	users := make(map[string]*User)
	var errs []error
	for _, c := range f.Clients {
		hash := c.Encoded
		if hash == "" && c.Password != "" {
			hash = fmt.Sprintf("$7$%d$%s$%s", c.Rounds, c.Salt, c.Password)
		}
		if c.Disabled || hash == "" {
			users[c.Name] = &User{Name: c.Name, clientID: c.ClientID, disabled: c.Disabled}
			continue
		}
		u := &User{Name: c.Name, Hash: PasswordHash(hash), clientID: c.ClientID}
		if err := u.Check(); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", file, err))
		}
		users[c.Name] = u
	}
	return users, errors.Join(errs...)
}

// secretFields matches the password hashes and salts in a dynamic security file. They are secret
// because they allow offline password cracking.
var secretFields = regexp.MustCompile(`("(?:encoded_password|password|salt)"\s*:\s*)("(?:[^"\\]|\\.)*")`)

// redactedPrefix starts the placeholder for a redacted hash or salt. It is followed by the index of
// that value in the file, counted from 1.
const redactedPrefix = "hidden "

// RedactRules returns the text of a rules file for display. In a dynamic security file, it replaces
// password hashes and salts with numbered placeholders.
func RedactRules(text, file string) string {
	if !isDynamicSecurity(file) {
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
	if !isDynamicSecurity(file) {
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
