package main

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"go/scanner"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/config"
)

// foreignNames lists names in code font that look like Millrace's own, but belong to other
// software or to an example, or are no metric or setting although they have that form.
var foreignNames = strings.Fields(`
	AddRoute BackOff BigInt COPY CallbackAPIVersion.VERSION2 MaxDeliver PublishViaQueue ScaledObject SubscribeToken.Result()
	alpnProtocols bdSeq customHandleAcks drainTimeMs epoll_pwait manual_ack max_fragment_length mqtt_is_valid
	on_connect on_disconnect on_message probeMaxFragmentLength publishAsync read_committed record_size_limit rxInfo
	admin.key start_consuming() OTEL_EXPORTER_OTLP_HEADERS
	worker_connections ONLINE cluster.hocon ID.TIMESTAMP.BODY millrace_progress mqtt.example.com node.millrace
`)

// nameIndex holds the names that the documentation may put in code font.
type nameIndex struct {
	paths   map[string]bool // each suffix of the path of each file and directory
	words   map[string]bool // the identifiers and other words of the source, without Go's comments
	metrics []string
	flags   map[string]bool // the long flags of all commands and of the install script
}

var (
	wordPattern = regexp.MustCompile(`\w+`)
	codeSpan    = regexp.MustCompile("`([^`]+)`")
	// namePattern matches a name that is qualified, or has several words or only capitals.
	namePattern    = regexp.MustCompile(`^[A-Za-z]\w*(?:\.[A-Za-z]\w*)+$|^[A-Za-z]\w*[A-Z_]\w*$`)
	settingPattern = regexp.MustCompile(`^([a-z_]+\.[\w.*<>\[\]-]*[\w*>\]])(?:$|: |=)`)
	pathPattern    = regexp.MustCompile(`^(?:cmd|deploy|docs|findings|internal|scripts|test|tools)/[\w./-]*$|^[\w/-]+\.(?:go|md|tsx)$`)
	metricPattern  = regexp.MustCompile(`\bmillrace_[a-z_]+`)
	flagPattern    = regexp.MustCompile(`^--([a-z][\w-]*)`)
)

func buildNameIndex(t *testing.T) *nameIndex {
	x := &nameIndex{paths: map[string]bool{}, words: map[string]bool{}, flags: map[string]bool{}}
	repository := os.DirFS("../..")
	err := fs.WalkDir(repository, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() && (name == "bin" || name == ".git" || d.Name() == "node_modules") {
			return cmp.Or(err, fs.SkipDir)
		}
		for rest, more := name, true; more; _, rest, more = strings.Cut(rest, "/") {
			x.paths[rest] = true
		}
		isSource := slices.Contains([]string{"", ".go", ".sh", ".ts", ".tsx", ".yaml", ".tpl", ".service"}, path.Ext(name))
		if !d.Type().IsRegular() || !isSource || name == "cmd/millrace/pagenames_test.go" {
			return nil
		}
		text, err := fs.ReadFile(repository, name)
		if x.addWords(name, text); path.Base(name) == "install.sh" {
			x.addFlags(string(text))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, suite := range append(tls.CipherSuites(), tls.InsecureCipherSuites()...) {
		x.words[suite.Name] = true
		keyExchange, cipher, _ := strings.Cut(suite.Name, "_WITH_")
		x.words[keyExchange+"_WITH_"], x.words[cipher] = true, true
	}
	// A test in package metrics keeps this table current.
	for _, m := range regexp.MustCompile("(?m)^\\| `(millrace_\\w+)").FindAllStringSubmatch(pages(t)["../../docs/reference/metrics.md"], -1) {
		x.metrics = append(x.metrics, m[1])
	}
	for _, c := range append(visibleCommands(rootCommand()), rootCommand()) {
		x.addFlags(c.LocalFlags().FlagUsages())
	}
	return x
}

func (x *nameIndex) addFlags(text string) {
	for _, name := range regexp.MustCompile(`--[\w-]+`).FindAllString(text, -1) {
		x.flags[name[2:]] = true
	}
}

func (x *nameIndex) addWords(name string, text []byte) {
	add := func(text string) {
		for _, word := range wordPattern.FindAllString(text, -1) {
			x.words[word] = true
		}
	}
	if path.Ext(name) != ".go" {
		add(string(text))
		return
	}
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile(name, -1, len(text)), text, nil, 0)
	for _, kind, literal := s.Scan(); kind != token.EOF; _, kind, literal = s.Scan() {
		add(literal)
	}
}

// check returns an error if the text of a code span names something that does not exist.
func (x *nameIndex) check(span string) error {
	if name := metricPattern.FindString(span); name != "" {
		name = regexp.MustCompile(`_(bucket|sum|count)$`).ReplaceAllString(name, "")
		isPrefix := func(metric string) bool {
			return metric == name || strings.HasPrefix(metric, strings.TrimSuffix(name, "_")+"_")
		}
		if !slices.ContainsFunc(x.metrics, isPrefix) {
			return fmt.Errorf("there is no metric %s", name)
		}
		return nil
	}
	if args, ok := strings.CutPrefix(span, "millrace "); ok {
		return checkCommandNames(strings.Fields(args))
	}
	if m := flagPattern.FindStringSubmatch(span); m != nil && !x.flags[m[1]] && m[1] != "help" {
		return errors.New("no command has this flag")
	}
	if pathPattern.MatchString(span) {
		if !x.paths[strings.TrimSuffix(span, "/")] {
			return errors.New("there is no such file or directory")
		}
		return nil
	}
	if m := settingPattern.FindStringSubmatch(span); m != nil {
		keys := strings.Split(m[1], ".")
		// A package can have the name of a section, but its exported names are capitalized.
		if isSetting(reflect.TypeFor[config.Config](), keys[:1]) && (keys[1] == strings.ToLower(keys[1]) || keys[1] == strings.ToUpper(keys[1])) {
			if !isSetting(reflect.TypeFor[config.Config](), keys) {
				return errors.New("there is no such setting")
			}
			return nil
		}
	}
	if name := strings.TrimSuffix(span, "()"); namePattern.MatchString(name) && !x.paths[name] {
		for word := range strings.SplitSeq(name, ".") {
			if !x.words[word] && !isSettingVariable(word) {
				return fmt.Errorf("%s is nowhere in the source", word)
			}
		}
	}
	return nil
}

// isSetting reports whether keys are the path of a setting or a section below the type t. Any key
// matches the name of a map's entry, and "*" matches any setting.
func isSetting(t reflect.Type, keys []string) bool {
	switch {
	case len(keys) == 0:
		return true
	case t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice:
		return isSetting(t.Elem(), keys)
	case t.Kind() == reflect.Map:
		return isSetting(t.Elem(), keys[1:])
	}
	key, _, _ := strings.Cut(keys[0], "[")
	return t.Kind() == reflect.Struct && slices.ContainsFunc(reflect.VisibleFields(t), func(f reflect.StructField) bool {
		name, _, _ := strings.Cut(f.Tag.Get("yaml"), ",")
		matches, _ := path.Match(key, name) // a malformed pattern matches nothing
		return matches && isSetting(f.Type, keys[1:])
	})
}

// isSettingVariable reports whether name is an environment variable that overrides a setting.
func isSettingVariable(name string) bool {
	_, err := config.Load(config.Source{Env: []string{name + "=1"}})
	return strings.HasPrefix(name, "MILLRACE_") && (err == nil || !strings.Contains(err.Error(), "unknown"))
}

// checkCommandNames returns an error if args has an unknown command or flag. Unlike checkCommand,
// it accepts placeholders and missing arguments.
func checkCommandNames(args []string) error {
	root := rootCommand()
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd(args...)
	c, rest, _ := root.Find(args) // an unknown command stays in rest
	isWord := len(rest) > 0 && regexp.MustCompile(`^[a-z][a-z-]*$`).MatchString(rest[0])
	if isWord && c.HasAvailableSubCommands() && (c == root || !acceptsArgument(c, rest[0])) {
		return fmt.Errorf("%s has no command %s", c.CommandPath(), rest[0])
	}
	c.InitDefaultHelpFlag()
	c.InitDefaultVersionFlag()
	for _, arg := range rest {
		if m := flagPattern.FindStringSubmatch(arg); m != nil && c.Flag(m[1]) == nil {
			return fmt.Errorf("%s has no flag --%s", c.CommandPath(), m[1])
		}
	}
	return nil
}

func acceptsArgument(c *cobra.Command, arg string) bool {
	return strings.Contains(c.Use, " ") && c.ValidateArgs([]string{arg}) == nil
}

func TestMissingNamesAreFound(t *testing.T) {
	x := buildNameIndex(t)
	for span, exists := range map[string]bool{
		"millrace queue peek NAME --tenant a": true, "millrace queue poke": false, "millrace status --qos 1": false, "millrace frob": false,
		"--dry-run": true, "--wet-run": false,
		"limits.max_packet_size: 1MiB": true, "queues.declared.NAME.max_depth": true, "node.allowed_*": true, "limits.max_pocket_size": false,
		"MILLRACE_LIMITS_MAX_PACKET_SIZE": true, "MILLRACE_LIMITS_MAX_POCKET_SIZE": false,
		"rate(millrace_log_syncs_total[1m])": true, "millrace_log_sinks_total": false,
		"internal/broker/outbox.go": true, "broker/inbox.go": false, "tools/none": false,
		"access.AuthorChecker": true, "access.AuthorInspector": false, "NOSUCHFILE": false,
	} {
		if err := x.check(span); (err == nil) != exists {
			t.Errorf("%s exists: %t, but the result is %v", span, exists, err)
		}
	}
}

// The files, identifiers, settings, metrics and commands that a page puts in code font exist.
func TestDocumentedNamesExist(t *testing.T) {
	x, all := buildNameIndex(t), pages(t)
	isUsed := map[string]bool{}
	for _, page := range slices.Sorted(maps.Keys(all)) {
		for _, m := range codeSpan.FindAllStringSubmatch(fencedBlock.ReplaceAllString(all[page], ""), -1) {
			span := strings.Join(strings.Fields(m[1]), " ")
			err := x.check(span)
			if first, _, _ := strings.Cut(span, " "); err != nil && slices.Contains(foreignNames, first) {
				isUsed[first] = true
			} else if err != nil {
				t.Errorf("%s: `%s`: %v", strings.TrimPrefix(page, "../../"), span, err)
			}
		}
	}
	for _, name := range foreignNames {
		if !isUsed[name] {
			t.Errorf("no page needs %s in foreignNames: remove it", name)
		}
	}
}
