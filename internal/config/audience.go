package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// anyAudience is the value of access.jwt.audience that accepts every token.
const anyAudience = "any"

// ParseAudience returns the aud claims that a value of access.jwt.audience accepts, or nil if it
// accepts all. They include the whole value, because one audience can contain commas.
func ParseAudience(value string) []string {
	if value == "" || value == anyAudience {
		return nil
	}
	all := []string{value}
	for item := range strings.SplitSeq(value, ",") {
		if item = strings.TrimSpace(item); item != "" && item != value {
			all = append(all, item)
		}
	}
	return all
}

// ErrNoAudience asks the operator which tokens are meant for this broker.
var ErrNoAudience = errors.New(`access.jwt.audience: this setting is required, because a token that was issued for another service could otherwise log in; set it to the aud claim of your clients' tokens, or to "any" if the keys sign tokens only for this broker. See "JWT audience" in CHANGELOG.md`)

// CheckAudience returns an error if JWT authentication is enabled without a valid audience.
// Config.Validate does not call it, so that a cluster can run on stored settings that lack one.
func (j *JWT) CheckAudience() error {
	switch {
	case j.Secret == "" && j.Keys == "":
	case j.Audience == "":
		return ErrNoAudience
	case slices.Contains(ParseAudience(j.Audience), anyAudience):
		return errors.New(`access.jwt.audience: "any" cannot be combined with other audiences; remove it, or remove the others`)
	}
	return nil
}

// HasOpenAudience reports whether access.jwt.audience is "any" or a list. A node at feature level 0
// takes either for the name of one audience, and would refuse every token.
func (d Document) HasOpenAudience() bool {
	value := d.WithoutQueues().Unresolved().Access.JWT.Audience
	return value != "" && len(ParseAudience(value)) != 1
}

// CheckGroupsSeparator returns an error if tokens can have groups, and the node's settings do not
// say how to read a groups claim that is one string. The value unknown is also a decision.
func (c *Config) CheckGroupsSeparator() error {
	j := &c.Access.JWT
	if _, isGiven := c.given["access.jwt.groups_separator"]; isGiven || j.GroupsSeparator != "unknown" || j.GroupsClaim == "none" || j.Secret == "" && j.Keys == "" {
		return nil
	}
	return fmt.Errorf(`access.jwt.groups_separator: a token whose claim %q is one string with a space or comma is now refused, unless this setting says how to read it; `+
		`set it to space or comma if such a string lists several groups, to none if it is one name, or to unknown if your tokens have no such claim. See "JWT groups" in CHANGELOG.md`, j.GroupsClaim)
}
