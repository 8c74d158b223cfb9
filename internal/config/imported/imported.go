// Package imported holds a configuration that was converted from another broker's configuration,
// and writes it as YAML.
//
// It also ensures that a converter fails instead of dropping an option. A converter registers every
// option of its input with Result.Add. Each option must then be translated, reported in a note or
// refused. Result.Finish refuses each option that is left unhandled, so an unknown option cannot be
// lost silently.
package imported

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/errlist"
)

// Option is one option of the input. Its methods do nothing on a nil *Option, which represents an
// option that the input does not set.
type Option struct {
	Place string // FILE:LINE
	Name  string
	Value string

	result  *Result
	handled bool
}

// Result is a converted configuration. It is not safe for concurrent use.
type Result struct {
	// From describes the input, for the header of the YAML file.
	From string
	// Options are all options of the input, in the order in which they were read.
	Options []*Option
	// Notes describe options that were ignored or behave differently, each as "FILE:LINE: option:
	// text".
	Notes []string
	// Config is the converted configuration, parsed and validated. Finish sets it.
	Config *config.Config

	settings    []setting
	refusals    []error
	mountPoints map[string]string // by tenant
}

// setting is a key with its value in YAML syntax, and the option that it came from, if any.
type setting struct {
	key, value string
	from       *Option
}

// Add registers an option of the input.
func (r *Result) Add(place, name, value string) *Option {
	o := &Option{Place: place, Name: name, Value: value, result: r}
	r.Options = append(r.Options, o)
	return o
}

// Handled reports whether the option has been translated, reported or refused.
func (o *Option) Handled() bool { return o == nil || o.handled }

// Take marks the option as translated and returns its value, or fallback if o is nil. The caller
// must apply the option's effect to the result.
func (o *Option) Take(fallback string) string {
	if o == nil {
		return fallback
	}
	o.handled = true
	return o.Value
}

// TakeBool is like Take, but parses true, false, 1 or 0. It refuses any other value.
func (o *Option) TakeBool(fallback bool) bool {
	switch strings.ToLower(o.Take(strconv.FormatBool(fallback))) {
	case "true", "1":
		return true
	case "false", "0":
		return false
	}
	o.Refuse("%q is not a boolean; use true or false", o.Value)
	return fallback
}

// TakeInt is like Take, but parses a decimal integer. It refuses any other value.
func (o *Option) TakeInt(fallback int) int {
	n, err := strconv.Atoi(o.Take(strconv.Itoa(fallback)))
	if err != nil {
		o.Refuse("%q is not an integer", o.Value)
		return fallback
	}
	return n
}

// Note marks the option as handled and adds a note that explains how the converted configuration
// differs from it.
func (o *Option) Note(format string, a ...any) {
	if o != nil {
		o.handled = true
		o.result.Note(o.Place, o.Name, format, a...)
	}
}

// Ignore reports that the option is not imported. It must not be used for an option that affects
// authentication, authorization, encryption or isolation, or without which messages are lost.
func (o *Option) Ignore(reason string) { o.Note("ignored: %s", reason) }

// Refuse makes the import fail because of the option. The message must state the reason and the
// fix.
func (o *Option) Refuse(format string, a ...any) {
	if o != nil {
		o.handled = true
		o.result.refusals = append(o.result.refusals, fmt.Errorf("%s: %s: %s", o.Place, o.Name, fmt.Sprintf(format, a...)))
	}
}

// DraftNote is the warning for the result of an import that no test compares with the original
// program. Its argument is the name of that program.
const DraftNote = "this is a draft, because the conversion has not been compared with a running %s. Review it, and test which clients can connect, publish and subscribe"

// Note adds a note about a subject that is not a single option, such as a default.
func (r *Result) Note(place, subject, format string, a ...any) {
	if note := fmt.Sprintf("%s: %s: %s", place, subject, fmt.Sprintf(format, a...)); !slices.Contains(r.Notes, note) {
		r.Notes = append(r.Notes, note)
	}
}

// Set sets key to a value in YAML syntax, replacing an earlier value. If the value is invalid, the
// error is attributed to the given option, which may be nil.
func (r *Result) Set(from *Option, key, value string) {
	if i := slices.IndexFunc(r.settings, func(s setting) bool { return s.key == key }); i >= 0 {
		r.settings[i] = setting{key, value, from}
		return
	}
	r.settings = append(r.settings, setting{key, value, from})
}

// SetString translates an option to a string setting with the same value. The option may be nil.
func (r *Result) SetString(from *Option, key string) {
	if from != nil {
		r.Set(from, key, strconv.Quote(from.Take("")))
	}
}

// SetList sets key to a list of strings.
func (r *Result) SetList(from *Option, key string, values []string) {
	quoted := make([]string, len(values))
	for i, v := range values {
		quoted[i] = strconv.Quote(v)
	}
	r.Set(from, key, "["+strings.Join(quoted, ", ")+"]")
}

var tenantTemplate = regexp.MustCompile(`^(?:[A-Za-z0-9][\w.-]{0,63}|(?:[A-Za-z0-9][\w.-]{0,31})?\$\{[\w.-]+\}[\w.-]{0,16})$`)

// SetTenant gives the listener whose settings begin with key a tenant that is named after a mount
// point. It refuses the option if clients of different mount points could share a tenant.
func (r *Result) SetTenant(from *Option, key, mountPoint string) {
	name := strings.ReplaceAll(strings.Trim(mountPoint, "/"), "/", ".")
	if !tenantTemplate.MatchString(name) {
		from.Refuse("a mount point becomes the name of a tenant; use only letters, digits, / . _ - and at most one placeholder")
	}
	for tenant, other := range r.mountPoints {
		if other != mountPoint && (tenant == name || strings.Contains(other+mountPoint, "${")) {
			from.Refuse("the mount points %q and %q could give the same tenant; change one of them", other, mountPoint)
		}
	}
	if r.mountPoints == nil {
		r.mountPoints = map[string]string{}
	}
	r.mountPoints[name] = mountPoint
	r.Set(from, key+"tenant", strconv.Quote(name))
	from.Note("the clients are in the tenant %s; other clients need the tenant * to reach its topics, under $tenants/%[1]s/ (docs/security/tenants.md)", name)
}

// UniqueName returns a valid entry name that is based on the given name and not yet used in the
// section. Two listeners or connectors with the same name would be merged into one, which would mix
// their settings and credentials.
func (r *Result) UniqueName(section, wanted string) string {
	base := strings.Map(func(c rune) rune {
		if c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || c == '_' {
			return c
		}
		return '-'
	}, strings.ToLower(wanted))
	base = base[:min(len(base), 56)] // leaves space for a suffix within the 64-character limit
	name := base
	for n := 2; r.HasSection(section + "." + name); n++ {
		name = fmt.Sprintf("%s-%d", base, n)
	}
	return name
}

// HasSection reports whether a setting below the section has been set.
func (r *Result) HasSection(section string) bool {
	return slices.ContainsFunc(r.settings, func(s setting) bool { return strings.HasPrefix(s.key, section+".") })
}

// Finish refuses every unhandled option, and checks that a node can load the result. The error
// joins the refusals. After an error the result must not be used.
func (r *Result) Finish() error {
	for _, o := range r.Options {
		if !o.handled {
			o.Refuse("unknown or unsupported option, which may affect authentication, authorization or encryption; remove it if you do not need it")
		}
	}
	if len(r.refusals) > 0 {
		return errlist.Join(r.refusals)
	}
	var err error
	r.Config, err = config.Parse("converted configuration", []byte(r.YAML()))
	problems, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return err
	}
	for _, problem := range problems.Unwrap() {
		r.refuseSetting(problem)
	}
	return errlist.Join(r.refusals)
}

// refuseSetting attributes an invalid setting to the option that it came from.
func (r *Result) refuseSetting(problem error) {
	if e, ok := errors.AsType[*config.Error](problem); ok {
		for _, s := range r.settings {
			if s.from != nil && (s.key == e.Key || strings.HasPrefix(s.key, e.Key+".")) {
				s.from.Refuse("cannot be translated to %s: %s", e.Key, e.Reason)
				return
			}
		}
	}
	r.refusals = append(r.refusals, problem)
}

// YAML returns the configuration file. The notes are comments at its top.
func (r *Result) YAML() string {
	var b strings.Builder
	fmt.Fprintf(&b, "# Converted from %s by `millrace config import`. See docs/reference/configuration.md for all settings.\n", r.From)
	for _, n := range r.Notes {
		// Replace unprintable characters with spaces, because a line break in a note would end the
		// YAML comment.
		fmt.Fprintf(&b, "#   %s\n", strings.Map(func(c rune) rune {
			if !strconv.IsPrint(c) {
				return ' '
			}
			return c
		}, n))
	}
	all := slices.Clone(r.settings)
	slices.SortStableFunc(all, func(x, y setting) int { return strings.Compare(section(x.key), section(y.key)) })
	var open []string
	for _, s := range all {
		levels := strings.Split(s.key, ".")
		shared := 0
		for shared < len(open) && shared < len(levels)-1 && open[shared] == levels[shared] {
			shared++
		}
		for i := shared; i < len(levels)-1; i++ {
			fmt.Fprintf(&b, "%s%s:\n", strings.Repeat("  ", i), levels[i])
		}
		open = levels[:len(levels)-1]
		fmt.Fprintf(&b, "%s%s: %s\n", strings.Repeat("  ", len(levels)-1), levels[len(levels)-1], s.value)
	}
	return b.String()
}

// section returns the key without its last component.
func section(key string) string { return key[:strings.LastIndexByte(key, '.')+1] }
