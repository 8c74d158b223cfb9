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

// dynamicSecurity tells whether a file is one of Mosquitto's dynamic security plugin, by its name.
func dynamicSecurity(file string) bool { return strings.EqualFold(filepath.Ext(file), ".json") }

var errDynamicSecurity = errors.New("it belongs to Mosquitto's dynamic security: change it with mosquitto_ctrl at a Mosquitto, or have access.users name a password file")

// readDynamicSecurity gives the users of such a file, as version 2.0 has them (salt and hash by
// themselves) and 2.1 (in one piece). Who is disabled or has no password cannot log in.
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
	var wrong []error
	for _, c := range f.Clients {
		hash := c.Encoded
		if hash == "" && c.Password != "" {
			hash = fmt.Sprintf("$7$%d$%s$%s", c.Rounds, c.Salt, c.Password)
		}
		if c.Disabled || hash == "" {
			continue
		}
		u := &User{Name: c.Name, Hash: PasswordHash(hash), clientID: c.ClientID}
		if err := u.Check(); err != nil {
			wrong = append(wrong, fmt.Errorf("%s: %w", file, err))
		}
		users[c.Name] = u
	}
	return users, errors.Join(wrong...)
}

// verifiers are the members of such a file that passwords are checked by: whoever reads them can
// look for the password at home.
var verifiers = regexp.MustCompile(`("(?:encoded_password|password|salt)"\s*:\s*)("(?:[^"\\]|\\.)*")`)

// hidden begins what stands in place of a verifier, before its number in the file.
const hidden = "hidden "

// ShownRules gives the text of a file of rules as people are shown it: without what passwords are
// checked by.
func ShownRules(text, file string) string {
	if !dynamicSecurity(file) {
		return text
	}
	n := 0
	return verifiers.ReplaceAllStringFunc(text, func(member string) string {
		n++
		return verifiers.ReplaceAllString(member, `${1}"`+hidden+strconv.Itoa(n)+`"`)
	})
}

// WrittenRules gives the text that somebody wants who was shown the old one.
func WrittenRules(text, old, file string) (string, error) {
	if !dynamicSecurity(file) {
		return text, nil
	}
	var wrong error
	had := verifiers.FindAllStringSubmatch(old, -1)
	text = verifiers.ReplaceAllStringFunc(text, func(member string) string {
		parts := verifiers.FindStringSubmatch(member)
		number, ok := strings.CutPrefix(strings.Trim(parts[2], `"`), hidden)
		if !ok {
			return member
		}
		n, err := strconv.Atoi(number)
		if err != nil || n < 1 || n > len(had) {
			wrong = fmt.Errorf("%s: the file has no such password: leave %q as you were shown it, or write another in its place", parts[2], hidden+"N")
			return member
		}
		return parts[1] + had[n-1][2]
	})
	return text, wrong
}
