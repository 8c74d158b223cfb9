package users

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform/errlist"
)

// IsDynamicSecurity reports whether file belongs to Mosquitto's dynamic security plugin, based on
// its .json extension.
func IsDynamicSecurity(file string) bool { return strings.EqualFold(filepath.Ext(file), ".json") }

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
	return users, errlist.Join(errs)
}
