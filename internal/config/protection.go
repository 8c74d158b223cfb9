package config

import (
	"fmt"
	"maps"
	"path"
	"reflect"
	"slices"
	"strings"
)

// A protection is a setting whose default admits more clients, allows them more, or no longer lets
// them log in. It must not end because a file, a key or a variable is missing. Its name is its key,
// except that FeatureJWT stands for either way to verify tokens.

// ProgramAccess is the name of the protection that an embedding program adds.
const ProgramAccess = "WithAccess"

// protections maps a pattern for the name of each protection to its encoded values that protect
// nothing.
var protections = map[string][]string{
	UsersKey:                              nil,
	RulesKey:                              nil,
	"access.anonymous":                    {`"auto"`, `"true"`},
	"access.certificate_user":             {`"none"`},
	"access.crl":                          nil,
	"access.client_id_pattern":            nil,
	"access.tenant":                       nil,
	FeatureJWT:                            nil,
	"access.jwt.issuer":                   nil,
	"access.jwt.client_claim":             nil,
	"access.jwt.groups_claim":             {`"groups"`},
	"access.jwt.match_user":               {"false"},
	"access.http.url":                     nil,
	"access.postgresql.user_query":        nil,
	"access.postgresql.acl_query":         nil,
	"access.authorization.http.url":       nil,
	"access.authorization.http.wildcards": {"true"},
	"admin.token":                         nil,
	"listeners.*.login":                   {`"auto"`, `"off"`},
	"listeners.*.tls.client_auth":         {`"none"`},
	"listeners.*.tenant":                  {`"*"`},
	"listeners.*.client_id":               {`"client"`},
	ProgramAccess:                         nil,
}

// findProtection returns the entry of protections for a name.
func findProtection(name string) (laxValues []string, found bool) {
	for pattern, laxValues := range protections {
		if matches, _ := path.Match(pattern, name); matches { // the patterns are valid
			return laxValues, true
		}
	}
	return nil, false
}

// IsClusterProtection reports whether the named protection is a cluster setting.
func IsClusterProtection(name string) bool { return strings.HasPrefix(name, "access.") }

// Protections holds the settings that decide whether a protection is in effect or omitted.
type Protections struct {
	values    map[string]string // the encoded explicit settings, by name
	listeners map[string]Listener
}

// Protections returns the protections of the cluster settings d.
func (d Document) Protections() Protections {
	p := Protections{values: map[string]string{}}
	maps.Copy(p.values, d)
	if source := d["access.jwt.secret"] + d["access.jwt.keys"]; source != "" {
		p.values[FeatureJWT] = source
	}
	return p
}

// Protections returns the protections of the node settings of c and the cluster settings d.
func (c *Config) Protections(d Document, hasProgramAccess bool) Protections {
	p := d.Protections()
	p.listeners = c.Listeners
	c.walk(func(key string, f schemaField, usual reflect.Value) {
		if _, isGiven := c.given[key]; !f.isOfCluster && usual.IsValid() && !f.isEmptyText() && (isGiven || !equalValues(f.value, usual)) {
			p.values[key] = encodeValue(f.value)
		}
	})
	if hasProgramAccess {
		p.values[ProgramAccess] = entryValue
	}
	return p
}

// List returns the sorted names of the protections that are in effect.
func (p Protections) List() (names []string) {
	for name, value := range p.values {
		if laxValues, found := findProtection(name); found && !slices.Contains(laxValues, value) && p.isRelevant(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// ListOmitted returns the previous protections that p neither has nor ends with an explicit value.
func (p Protections) ListOmitted(previous []string) []string {
	return slices.DeleteFunc(slices.Clone(previous), func(name string) bool { return p.values[name] != "" || !p.isRelevant(name) })
}

// isRelevant reports whether p has the listener or feature that a protection restricts.
func (p Protections) isRelevant(name string) bool {
	if rest, ok := strings.CutPrefix(name, "listeners."); ok {
		listener, _, _ := strings.Cut(rest, ".")
		_, exists := p.listeners[listener]
		// If the whole section is missing, the default listener takes the place of all others.
		isDefault := len(p.listeners) == 1 && p.listeners["mqtt"].Address == Default().Completed().Listeners["mqtt"].Address
		return exists || isDefault
	}
	switch {
	case isWithin(name, FeatureJWT):
		return p.values[FeatureJWT] != ""
	case name == "access.authorization.http.wildcards":
		return p.values["access.authorization.http.url"] != ""
	}
	return true
}

// CheckRunWithout returns an error if names, a value of node.run_without, lists a protection that
// is in effect. Such an entry would hide a later omission.
func (p Protections) CheckRunWithout(names []string) error {
	ps := newErrorCollector()
	for _, name := range p.List() {
		if slices.Contains(names, name) {
			ps.add("node.run_without", fmt.Sprintf("the list has %s, but that is configured; remove it from the list", name))
		}
	}
	return ps.err()
}

// checkRunWithoutNames reports the entries of node.run_without that name no protection.
func (n *Node) checkRunWithoutNames(ps *errorCollector) {
	for _, name := range n.RunWithout {
		if _, found := findProtection(name); !found {
			ps.add("node.run_without", fmt.Sprintf("%q is unknown (accepted: %s)", name, strings.Join(slices.Sorted(maps.Keys(protections)), ", ")))
		}
	}
}
