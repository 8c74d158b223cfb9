package emqx

import (
	"cmp"
	"slices"
	"strings"
)

// parseEnvironment adds the options that EMQX_ variables set, and returns the names of those
// variables. EMQX_A__B sets the option a.b, and its value is HOCON.
func (d *hoconDocument) parseEnvironment(env []string) (names []string, err error) {
	values := map[string]string{}
	for _, assignment := range env {
		name, value, _ := strings.Cut(assignment, "=")
		value = strings.TrimSpace(value)
		// A name with one level sets a whole section. Others of that form, such as EMQX_HOST,
		// belong to the start script or the container.
		isOption := strings.Contains(name, "__") || strings.HasPrefix(value, "{") || strings.HasPrefix(value, "[")
		if strings.HasPrefix(name, "EMQX_") && isOption {
			names, values[name] = append(names, name), cmp.Or(value, `""`)
		}
	}
	slices.Sort(names) // a section precedes the options in it
	for _, name := range names {
		path := strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(name, "EMQX_"), "__", "."))
		if err := d.parseValue(values[name], name, path); err != nil {
			return nil, err
		}
	}
	return names, nil
}

// parseValue adds the entries of one HOCON value under path.
func (d *hoconDocument) parseValue(text, name, path string) (err error) {
	p := &hoconParser{termReader: termReader{name: name, rest: text, line: 1}, hoconDocument: d}
	defer recoverSyntaxError(&err)
	p.value(path)
	if strings.TrimSpace(p.rest) != "" {
		p.fail("%s: ambiguous value; put it in double quotes that are part of the variable", path)
	}
	return nil
}

// noteEnvironment reports which variables were read. The import cannot know those of the EMQX
// process.
func (c *converter) noteEnvironment(names []string) {
	const advice = "They override the files, so run the import with the same variables as EMQX, such as in its container"
	if names == nil {
		c.Note(c.file, "environment", "no EMQX_* variables were imported, because none of them sets an option here. %s", advice)
	} else {
		c.Note(c.file, "environment", "these variables were imported: %s. %s", strings.Join(names, ", "), advice)
	}
}
