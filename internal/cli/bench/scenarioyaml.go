package bench

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"

	"go.yaml.in/yaml/v4"

	"github.com/millrace-mq/millrace/internal/platform/errlist"
	"github.com/millrace-mq/millrace/internal/platform/yamlcheck"
)

// ParseScenarios parses one scenario from each YAML document in b. Unknown fields are errors. Every
// error includes the file name and, if known, the line number.
func ParseScenarios(file string, b []byte) ([]Scenario, error) {
	strict, nodes := yaml.NewDecoder(bytes.NewReader(b)), yaml.NewDecoder(bytes.NewReader(b))
	strict.KnownFields(true)
	var all []Scenario
	for {
		var n yaml.Node
		switch err := nodes.Decode(&n); {
		case errors.Is(err, io.EOF):
			return all, nil
		case err != nil:
			return nil, describeYAMLError(file, err)
		}
		if tagged := yamlcheck.FindTags(&n); tagged != nil {
			return nil, fmt.Errorf("%s:%d: %s", file, tagged[0].Line, yamlcheck.TagReason)
		}
		var s Scenario
		if err := strict.Decode(&s); err != nil {
			return nil, describeYAMLError(file, err)
		}
		if err := s.Validate(); err != nil {
			return nil, addFieldPositions(file, &n, err)
		}
		all = append(all, s)
	}
}

// WriteScenario writes s as YAML in the format that ParseScenarios reads.
func WriteScenario(w io.Writer, s Scenario) error {
	e := yaml.NewEncoder(w)
	e.SetIndent(2)
	if err := e.Encode(s); err != nil {
		return err
	}
	return e.Close()
}

// These patterns and type names translate errors from the YAML library into user-friendly messages.
var (
	yamlUnknown = regexp.MustCompile(`field (\S+) not found in type \S+`)
	yamlKind    = regexp.MustCompile("cannot construct !!\\S+ (`.*`) into (\\S+)")
	yamlWanted  = map[string]string{"time.Duration": "a duration such as 10s", "bool": "true or false", "float64": "a number", "string": "a string"}
)

func describeYAMLError(file string, err error) error {
	var causes []*yaml.LoadError
	if several, ok := errors.AsType[*yaml.LoadErrors](err); ok {
		causes = several.Errors
	} else if one, ok := errors.AsType[*yaml.LoadError](err); ok {
		causes = append(causes, one)
	} else {
		return fmt.Errorf("%s: %w", file, err)
	}
	var errs []error
	for _, cause := range causes {
		at, t := file, cause.Message
		if cause.Mark.Line > 0 {
			at = fmt.Sprint(file, ":", cause.Mark.Line)
		}
		t = yamlUnknown.ReplaceAllString(t, "unknown field $1")
		if m := yamlKind.FindStringSubmatch(t); m != nil {
			wanted := cmp.Or(yamlWanted[m[2]], "an integer")
			t = m[1] + " is not " + wanted
		}
		errs = append(errs, fmt.Errorf("%s: %s", at, t))
	}
	return errlist.Join(errs)
}

// addFieldPositions prefixes each error from Validate with the file and line of the invalid field.
// For a missing field it uses the first line of the document.
func addFieldPositions(file string, document *yaml.Node, err error) error {
	var errs []error
	for _, one := range err.(interface{ Unwrap() []error }).Unwrap() {
		line := document.Line
		if f, ok := errors.AsType[*fieldError](one); ok {
			m := document.Content[0]
			for i := 0; i+1 < len(m.Content); i += 2 {
				if m.Content[i].Value == f.field {
					line = m.Content[i].Line
				}
			}
		}
		errs = append(errs, fmt.Errorf("%s:%d: %w", file, line, one))
	}
	return errlist.Join(errs)
}
