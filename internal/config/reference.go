package config

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform/pgurl"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
)

// referenceSyntax matches the value of a secret or URL that each node resolves.
var referenceSyntax = regexp.MustCompile(`^\$\{(env|file):([^}]+)\}$`)

// givenSetting records that a file, a variable or a flag has set a key.
type givenSetting struct {
	reference string // what the value was resolved from, or ""
	// digest is that of the resolved value. It detects that Go code has changed the setting after
	// loading, in which case reference does not apply.
	digest string
}

func (c *Config) recordGiven(ps *errorCollector) {
	c.given = map[string]givenSetting{}
	for key := range ps.origins {
		c.given[key] = givenSetting{}
	}
}

func (f schemaField) mayBeReference() bool {
	return f.value.Type() == typeSecret || f.value.Type() == typeURL
}

// resolve replaces each reference in c with the content of its variable or file. See ListUnresolved
// for the errors that it does not add to ps.
func (c *Config) resolve(ps *errorCollector) {
	var found []string
	c.walk(func(key string, f schemaField, _ reflect.Value) {
		if f.mayBeReference() && referenceSyntax.MatchString(f.value.String()) {
			found = append(found, key)
		}
	})
	for _, key := range found {
		f, store, _ := c.find(key)
		reference := f.value.String()
		value, err := c.readReference(referenceSyntax.FindStringSubmatch(reference))
		if err != nil {
			ps.add(key, err.Error())
			ps.all[len(ps.all)-1].isUnresolved = true
			continue
		}
		f.value.SetString(value)
		secrets.Register(reference, value)
		if reason := f.givenProblem(); reason != "" {
			ps.add(key, reason)
		}
		store()
		c.given[key] = givenSetting{reference, digestOf(key, f.value)}
	}
	c.setAsideUnresolved(ps)
}

func (c *Config) readReference(match []string) (string, error) {
	kind, name := match[1], match[2]
	if kind == "file" {
		return readSecretFile(name)
	}
	value := os.Getenv(name)
	if c.lookUp != nil {
		value = c.lookUp(name)
	}
	if strings.TrimSpace(value) == "" {
		return "", fmt.Errorf("the variable %s is not set or is empty; set it for this node", name)
	}
	return value, nil
}

// A Reference is something on a node's machine that a cluster setting makes the node use.
type Reference struct {
	Kind ReferenceKind
	Name string // the path, or the name of the variable
}

// ReferenceKind is the kind of a Reference.
type ReferenceKind string

// The kinds of references. The setting node.allowed_KINDs lists those that the API may add.
const (
	FileReference     ReferenceKind = "file"
	VariableReference ReferenceKind = "variable"
	ProgramReference  ReferenceKind = "program"
)

// References returns the references of d, each with a key that has it. The password file and the
// ACL rules are not references, because the cluster stores their content.
func (d Document) References() map[Reference]string {
	all := map[Reference]string{}
	c := d.WithoutQueues().Unresolved()
	c.walk(func(key string, f schemaField, usual reflect.Value) {
		add := func(kind ReferenceKind, name string) {
			if name != "" {
				all[Reference{kind, filepath.Clean(name)}] = key
			}
		}
		switch match := referenceSyntax.FindStringSubmatch(f.value.String()); {
		case !f.isOfCluster:
		case !usual.IsValid():
			if k, ok := f.value.Interface().(Connector); ok {
				add(ProgramReference, k.Program())
			}
		case match != nil && f.mayBeReference():
			add(map[string]ReferenceKind{"env": VariableReference, "file": FileReference}[match[1]], match[2])
		case f.tag.Get("file") != "" && f.value.Kind() == reflect.Slice:
			for _, pair := range f.value.Interface().([]string) {
				_, name, _ := strings.Cut(pair, ":")
				add(FileReference, strings.TrimSpace(name))
			}
		case f.tag.Get("file") != "" && (f.value.Type() != typeURL || !isURL(f.value.String())):
			add(FileReference, f.value.String())
		case f.value.Type() == typeURL:
			for _, name := range pgurl.ListFiles(f.value.String()) {
				add(FileReference, name)
			}
		}
	})
	return all
}
