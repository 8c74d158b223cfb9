package config

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform/secrets"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// hidden is printed in place of a secret.
const hidden = secrets.Hidden

// Secret is a token, password or key. The packages fmt and log/slog, and encoders such as JSON and
// YAML, print it masked. Convert it to a string to use its value.
type Secret string

// String returns a placeholder, unless s is empty or a reference.
func (s Secret) String() string {
	if s == "" || referenceSyntax.MatchString(string(s)) {
		return string(s)
	}
	return hidden
}

// Format implements fmt.Formatter. It masks s for every verb.
func (s Secret) Format(f fmt.State, verb rune) { formatMasked(f, verb, s) }

// MarshalText implements encoding.TextMarshaler. It masks s.
func (s Secret) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// URL is a location whose user information, path and query may contain secrets. Like a Secret, it
// is printed masked.
type URL string

var (
	// urlParts matches a scheme, optional user information, a list of hosts, and the rest. The rest
	// must not contain @, because the apparent host could then be the start of a password.
	urlParts = regexp.MustCompile(`^([A-Za-z][A-Za-z0-9+]*://)([^/?#]*@)?((?:(?:[\w.-]+|\[[\w:.%]+\])(?::\d+)?(?:, *)?)*)([/?#][^@]*)?$`)
	// plainPath matches a file or program path that cannot be a connection string.
	plainPath = regexp.MustCompile(`^(exec://|[A-Za-z]:\\)?[^:=@?]*$`)
	// plainDatabase matches a PostgreSQL URL that has only a host, a port and a database name.
	plainDatabase = regexp.MustCompile(`^postgres(ql)?://[\w.-]+(:\d+)?/[\w.-]+$`)
)

// String returns only the scheme and the hosts of a URL. It returns a file path or a database URL
// without credentials unchanged, and a placeholder for anything else.
func (u URL) String() string {
	switch m := urlParts.FindStringSubmatch(string(u)); {
	case referenceSyntax.MatchString(string(u)), plainPath.MatchString(string(u)), m != nil && m[2] == "" && len(m[4]) <= 1, plainDatabase.MatchString(string(u)):
		return string(u)
	case m != nil:
		return m[1] + m[3] + "/" + hidden
	}
	return hidden
}

// IsReference reports whether u is a reference that has not been resolved.
func (u URL) IsReference() bool { return referenceSyntax.MatchString(string(u)) }

// Format implements fmt.Formatter. It masks u for every verb.
func (u URL) Format(f fmt.State, verb rune) { formatMasked(f, verb, u) }

// MarshalText implements encoding.TextMarshaler. It masks u.
func (u URL) MarshalText() ([]byte, error) { return []byte(u.String()), nil }

// SecretPairs is a list of "NAME: VALUE" or "NAME=VALUE" items whose values may be secret. Like a
// Secret, it is printed masked.
type SecretPairs []string

var (
	pairName        = regexp.MustCompile(`^[\w.-]+(=|: ?)`)
	onlyPlaceholder = regexp.MustCompile(`^\$\{\w+\}$`)
)

// masked returns the items with their values masked, except for placeholders such as ${username}.
func (p SecretPairs) masked() (list []string) {
	for _, item := range p {
		if name := pairName.FindString(item); !onlyPlaceholder.MatchString(item[len(name):]) {
			item = name + hidden
		}
		list = append(list, item)
	}
	return list
}

// String returns the list with its values masked.
func (p SecretPairs) String() string { return "[" + strings.Join(p.masked(), ", ") + "]" }

// Format implements fmt.Formatter. It masks p for every verb.
func (p SecretPairs) Format(f fmt.State, verb rune) { formatMasked(f, verb, p) }

// MarshalText implements encoding.TextMarshaler. It masks p.
func (p SecretPairs) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

func formatMasked(f fmt.State, verb rune, v fmt.Stringer) {
	fmt.Fprintf(f, fmt.FormatString(f, verb), v.String())
}

var (
	typeSecret = reflect.TypeFor[Secret]()
	typeURL    = reflect.TypeFor[URL]()
)

// readSecretFile returns the content of a file without its trailing line breaks and blank lines. A
// blank file is an error.
func readSecretFile(path string) (string, error) {
	text, err := textfile.Read(path)
	if err != nil {
		return "", fmt.Errorf("failed to read the secret: %w", err)
	}
	if strings.TrimSpace(string(text)) == "" {
		return "", fmt.Errorf("%s is empty; write the secret to the file, or remove the reference to it", path)
	}
	return trailingLines.ReplaceAllString(string(text), ""), nil
}

var trailingLines = regexp.MustCompile(`[\r\n]\s*$`)

// RegisterSecrets makes package secrets mask the secrets of c. Resolving a reference does so too.
func (c *Config) RegisterSecrets() {
	c.walk(func(key string, f schemaField, _ reflect.Value) {
		if pairs, ok := f.value.Interface().(SecretPairs); ok {
			for i, item := range pairs {
				if secretName.MatchString(item) && !strings.Contains(item, "${") {
					secrets.Register(fmt.Sprint(key, i), item[len(pairName.FindString(item)):])
				}
			}
		} else if f.mayBeReference() && maskValue(f) != f.value.String() {
			secrets.Register(key, f.value.String())
		}
	})
}
