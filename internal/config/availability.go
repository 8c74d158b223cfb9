package config

import (
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// A feature is a part of the cluster settings that needs secrets or files from each node. If they
// are missing, only that feature is disabled. Its name is the key of its section.

// The features other than connectors.
const (
	FeatureJWT               = "access.jwt"
	FeatureHTTP              = "access.http"
	FeaturePostgreSQL        = "access.postgresql"
	FeatureHTTPAuthorization = "access.authorization.http"
	FeatureCRL               = "access.crl"
)

// ConnectorFeature returns the name of the feature that consists of one connector.
func ConnectorFeature(name string) string { return "connectors." + name }

// featureOf returns the feature to which a key belongs, or "".
func featureOf(key string) string {
	if rest, ok := strings.CutPrefix(key, ConnectorFeature("")); ok {
		name, _, _ := strings.Cut(rest, ".")
		return ConnectorFeature(name)
	}
	for _, feature := range []string{FeatureJWT, FeatureHTTP, FeaturePostgreSQL, FeatureHTTPAuthorization, FeatureCRL} {
		if key == feature || isWithin(key, feature) {
			return feature
		}
	}
	return ""
}

// ListUnresolved returns the errors of the references that could not be resolved, by feature. The
// settings of those features are not validated, and must not be used.
func (c *Config) ListUnresolved() map[string]error {
	all := map[string]error{}
	for _, e := range c.unresolved {
		all[featureOf(e.Key)] = errors.Join(all[featureOf(e.Key)], e)
	}
	return all
}

// setAsideUnresolved moves the errors of references that only a feature needs from ps to c.
func (c *Config) setAsideUnresolved(ps *errorCollector) {
	ps.all = slices.DeleteFunc(ps.all, func(e *Error) bool {
		if e.isUnresolved && featureOf(e.Key) != "" {
			c.unresolved = append(c.unresolved, e)
			return true
		}
		return false
	})
}

// isUnresolved reports whether a key belongs to a feature of ListUnresolved.
func (c *Config) isUnresolved(key string) bool {
	return slices.ContainsFunc(c.unresolved, func(e *Error) bool { return featureOf(e.Key) == featureOf(key) })
}

// ChangesFeature reports whether next differs from d in the settings of a feature.
func (d Document) ChangesFeature(next Document, feature string) bool {
	of := func(d Document) Document {
		d = maps.Clone(d)
		maps.DeleteFunc(d, func(key, _ string) bool { return featureOf(key) != feature })
		return d
	}
	return !maps.Equal(of(d), of(next))
}

// isClusterKey reports whether a key, which may be misspelled, is among the cluster settings.
func isClusterKey(key string) bool {
	for c := Default(); key != ""; key = key[:max(0, strings.LastIndexAny(key, ".["))] {
		if f, _, found := c.find(key); found {
			return f.isOfCluster
		}
	}
	return false
}

// ValidateByScope is like Validate, but returns the errors of the cluster settings separately.
// Those include the ones that LoadForNode has tolerated.
func (c *Config) ValidateByScope() (cluster []*Error, node error) {
	ps := newErrorCollector()
	c.Completed().check(ps)
	if cluster = ps.takeClusterErrors(); c.invalid != nil {
		// Prefer the errors from LoadForNode, which name the file, variable or flag that set each
		// value.
		cluster = c.invalid
	}
	return cluster, ps.err()
}

// takeClusterErrors removes and returns the errors of cluster settings.
func (c *errorCollector) takeClusterErrors() (taken []*Error) {
	c.all = slices.DeleteFunc(c.all, func(e *Error) bool {
		if isClusterKey(e.Key) {
			taken = append(taken, e)
			return true
		}
		return false
	})
	return taken
}

// NodeSettings returns the node settings of c, together with the default cluster settings.
func (c *Config) NodeSettings() *Config {
	whole := Default()
	whole.lookUp = c.lookUp
	copyNodeSettings(reflect.ValueOf(whole).Elem(), reflect.ValueOf(c.Completed()).Elem(), schemaField{})
	return whole.Completed()
}
