package main

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/millrace-mq/millrace/internal/config"
)

// pages returns the contents of the Markdown files in the repository root and under docs, keyed by
// path.
func pages(t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	for _, pattern := range []string{"../../*.md", "../../docs/*.md", "../../docs/*/*.md"} {
		paths, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range paths {
			text, err := os.ReadFile(p)
			if err != nil {
				t.Fatal(err)
			}
			all[p] = string(text)
		}
	}
	return all
}

// codeBlock is a code block of a page, without its fence and indentation.
type codeBlock struct {
	language string // "" for an indented block
	text     string
}

var (
	fencedBlock   = regexp.MustCompile("(?ms)^( *)```(\\w*)[^\n]*\n(.*?)^ *```$")
	indentedBlock = regexp.MustCompile(`(?m)^\n((?:    .*\n)+)`)
)

// codeBlocks returns the fenced and the indented code blocks of a page.
func codeBlocks(page string) []codeBlock {
	unindent := func(text, indent string) string { return strings.ReplaceAll("\n"+text, "\n"+indent, "\n")[1:] }
	var all []codeBlock
	for _, m := range fencedBlock.FindAllStringSubmatch(page, -1) {
		all = append(all, codeBlock{m[2], unindent(m[3], m[1])})
	}
	for _, m := range indentedBlock.FindAllStringSubmatch(fencedBlock.ReplaceAllString(page, ""), -1) {
		all = append(all, codeBlock{"", unindent(m[1], "    ")})
	}
	return all
}

var (
	substitution  = regexp.MustCompile(`\$\([^)]*\)`)
	shellWord     = regexp.MustCompile(`#.*|[|;&]+|(?:'[^']*'|"[^"]*"|[^\s'"|;&])+`)
	shellVariable = regexp.MustCompile(`^\$\{?\w+\}?$`)
	redirection   = regexp.MustCompile(`^\d?[<>]`)
	// commandPrefix matches the words that can precede the name of a program in a command.
	commandPrefix = regexp.MustCompile(`^(?:(?:[A-Z_]+=\S*|sudo(?: -u \S+)?|timeout \S+|until|while|if|then|do|exec|!|(?:docker|kubectl) .*exec .*) )*$`)
)

// invocations returns the arguments of each millrace command in a line of a shell script. It
// supports only the shell syntax that the documentation uses.
func invocations(line string) [][]string {
	var all [][]string
	var prefix string
	var inArgs bool
	// Replace each shell substitution with 1, a placeholder for any number.
	for _, word := range shellWord.FindAllString(substitution.ReplaceAllString(line, "1"), -1) {
		switch {
		case strings.ContainsAny(word[:1], "#|;&"):
			prefix, inArgs = "", false
		case redirection.MatchString(word):
			prefix, inArgs = word, false
		case inArgs:
			all[len(all)-1] = append(all[len(all)-1], strings.NewReplacer("'", "", `"`, "").Replace(word))
		case filepath.Base(word) == "millrace" && !strings.Contains(word, "=") && commandPrefix.MatchString(prefix):
			all, inArgs = append(all, nil), true
		default:
			prefix += word + " "
		}
	}
	return all
}

// words splits the arguments of one command as a shell does.
func words(args string) []string {
	return invocations("millrace " + args)[0]
}

// commands returns the arguments of each millrace command in a block. In a block with "$ " prompts,
// the lines without a prompt are output.
func (b codeBlock) commands() [][]string {
	prompts := strings.Contains("\n"+b.text, "\n$ ")
	if !prompts && !slices.Contains([]string{"", "sh", "bash", "shell", "console"}, b.language) {
		return nil
	}
	var all [][]string
	for line := range strings.Lines(strings.ReplaceAll(b.text, "\\\n", " ")) {
		if line, prompted := strings.CutPrefix(line, "$ "); prompted || !prompts {
			all = append(all, invocations(line)...)
		}
	}
	return all
}

func TestCommandsAreFoundInCodeBlocks(t *testing.T) {
	for page, want := range map[string][][]string{
		"```sh\nmillrace sub 'a/#' # millrace no\n```\n":                               {{"sub", "a/#"}},
		"```console\n$ millrace version\nmillrace (devel)\n```\n":                      {{"version"}},
		"1. Step\n\n   ```sh\n   A=b bin/millrace top \\\n     -o json > f\n   ```\n":  {{"top", "-o", "json"}},
		"Text\n\n    echo a | sudo -u millrace millrace pub \"a b\" && millrace top\n": {{"pub", "a b"}, {"top"}},
		"```sh\nuntil millrace top; do systemctl start millrace; done\n```\n":          {{"top"}},
		"```text\nmillrace (devel)\n```\n":                                             nil,
	} {
		var got [][]string
		for _, b := range codeBlocks(page) {
			got = append(got, b.commands()...)
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %q, want %q", page, got, want)
		}
	}
}

// checkCommand returns an error if args is not a valid command line, or sets an unknown setting.
func checkCommand(args []string) error {
	root := rootCommand()
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd(args...)
	c, rest, err := root.Find(args)
	if err != nil {
		return err
	}
	c.InitDefaultHelpFlag()
	c.InitDefaultVersionFlag()
	err = c.Flags().ParseAll(rest, func(f *pflag.Flag, value string) error {
		if shellVariable.MatchString(value) {
			return nil
		}
		return c.Flags().Set(f.Name, value)
	})
	if err != nil || c.Flags().Changed("help") {
		return err
	}
	settings, _ := c.Flags().GetStringArray("set") // empty for a command without this flag
	for _, s := range settings {
		key, value, _ := strings.Cut(s, "=")
		_, err := config.Load(config.Source{Flags: []config.Flag{{Name: "--set", Key: key, Value: value}}})
		// Other errors can depend on further settings or on shell variables.
		if err != nil && regexp.MustCompile(`unknown (setting|section)`).MatchString(err.Error()) {
			return err
		}
	}
	return c.ValidateArgs(c.Flags().Args())
}

// Every command in the documentation exists and uses valid flags. That includes the help examples,
// which are in docs/reference/cli.md.
func TestDocumentedCommandsAreValid(t *testing.T) {
	seen := 0
	for page, text := range pages(t) {
		for _, b := range codeBlocks(text) {
			for _, args := range b.commands() {
				seen++
				if err := checkCommand(args); err != nil {
					t.Errorf("%s: millrace %s: %v", page, strings.Join(args, " "), err)
				}
			}
		}
	}
	if seen < 200 {
		t.Errorf("only %d commands found", seen)
	}
}

// isConfiguration reports whether a block is YAML whose first key is a section of the
// configuration. Other YAML, such as ACL rules and Helm values, starts with other keys.
func (b codeBlock) isConfiguration() bool {
	m := regexp.MustCompile(`^(?:#.*\n|\n)*(\w+):`).FindStringSubmatch(b.text)
	if m == nil || b.language != "yaml" && b.language != "" {
		return false
	}
	return slices.ContainsFunc(reflect.VisibleFields(reflect.TypeFor[config.Config]()), func(f reflect.StructField) bool {
		return f.Tag.Get("yaml") == m[1]
	})
}

// Every configuration snippet in the documentation is valid.
func TestDocumentedConfigurationIsValid(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret") // stands in for the reader's token file
	if err := os.WriteFile(secret, []byte("0123456789abcdef0123456789abcdef"), 0o600); err != nil {
		t.Fatal(err)
	}
	seen := 0
	for page, text := range pages(t) {
		for _, b := range codeBlocks(strings.ReplaceAll(text, "${file:/etc/millrace/admin.token}", "${file:"+secret+"}")) {
			if !b.isConfiguration() {
				continue
			}
			seen++
			path := filepath.Join(t.TempDir(), "page.yaml")
			if err := os.WriteFile(path, []byte(b.text), 0o600); err != nil {
				t.Fatal(err)
			}
			if _, err := config.Load(config.Source{File: path}); err != nil {
				t.Errorf("%s: %v in\n%s", page, err, b.text)
			}
		}
	}
	if seen < 20 {
		t.Errorf("only %d snippets found", seen)
	}
}

// anchors returns the anchors that GitHub and the site generate for the headings of a page.
func anchors(page string) []string {
	var all []string
	punctuation := regexp.MustCompile(`[^\pL\pN_ -]`)
	for _, m := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(fencedBlock.ReplaceAllString(page, ""), -1) {
		all = append(all, strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	return all
}

// Documentation links point to files and headings that exist.
func TestDocumentationLinksResolve(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^)#:]*)(?:#([^)]*))?\)`)
	headings := map[string][]string{} // by page
	for page, text := range pages(t) {
		for _, m := range link.FindAllStringSubmatch(fencedBlock.ReplaceAllString(text, ""), -1) {
			target := page
			if m[1] != "" {
				// scripts/site moves the files of docs/site to the root of the guides.
				target = filepath.Join(strings.TrimSuffix(filepath.Dir(page), "site"), m[1])
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s: %v", page, err)
			} else if m[2] != "" {
				if headings[target] == nil {
					other, _ := os.ReadFile(target) // an unreadable page has no headings
					headings[target] = anchors(string(other))
				}
				if !slices.Contains(headings[target], m[2]) {
					t.Errorf("%s: no heading %q in %s", page, m[2], target)
				}
			}
		}
	}
}
