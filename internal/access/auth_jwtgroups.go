package access

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// ErrGroupsOmitted means that a provider has left a user's groups out of a token.
var ErrGroupsOmitted = errors.New("the provider has left the groups out of the token, because the user has too many; configure it to send only the groups of this application, or use a claim with roles")

var errAmbiguousGroups = errors.New("could be one group or several")

// ReadGroups returns the groups in the named claim of a token, which is a list or one string.
// separator is the value of the setting groups_separator in the given section.
func ReadGroups(claims map[string]any, name, separator, section string) (groups []string, err error) {
	switch claim := claims[name].(type) {
	case nil:
		// Microsoft Entra ID sends a distributed claim instead (OpenID Connect Core 1.0, section
		// 5.6.2), or hasgroups in the implicit flow.
		elsewhere, _ := claims["_claim_names"].(map[string]any)
		if elsewhere[name] != nil || name == "groups" && fmt.Sprint(claims["hasgroups"]) == "true" {
			return nil, ErrGroupsOmitted
		}
	case []any:
		for _, group := range claim {
			groups = append(groups, stringClaim(group))
		}
	case string:
		switch {
		case separator == "none":
			groups = []string{claim}
		case separator == "comma":
			for group := range strings.SplitSeq(claim, ",") {
				groups = append(groups, strings.TrimSpace(group))
			}
		case separator == "space", name == "scope", name == "scp": // RFC 8693, section 4.2
			groups = strings.Fields(claim)
		case strings.ContainsAny(claim, " ,"):
			return nil, fmt.Errorf("token claim %s is the string %.100q, which %w; set %s.groups_separator to none, space or comma", name, claim, errAmbiguousGroups, section)
		default:
			groups = []string{claim}
		}
	default:
		return nil, fmt.Errorf("token claim %s is not a list of group names or a string", name)
	}
	return slices.DeleteFunc(groups, func(group string) bool { return group == "" }), nil
}

// CheckGroupsKnown refuses a client whose groups are omitted or unreadable, if an ACL rule or a
// quota names groups. The client would otherwise escape the denials and limits of its groups.
func (r *Rules) CheckGroupsKnown(p *ClientIdentity) error {
	if p.groupsError == nil {
		return nil
	}
	if set := r.current.Load(); set != nil && set.NamesGroups() || r.logins.current.Load().o.QuotasNameGroups {
		return &RefusalError{errTokenRejected, "JWT rejected: the token's groups are unknown, but ACL rules or quotas name groups: " + p.groupsError.Error()}
	}
	return nil
}
