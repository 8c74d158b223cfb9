package lint

import (
	"go/ast"
	"go/types"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// basePrograms lists the programs that tests may run without calling need.Program.
var basePrograms = []string{"go", "make", "git", "sh", "bash", "tar", "diff"}

// stringArgument returns the value of a call's argument if it is a string literal.
func stringArgument(call *ast.CallExpr, i int) string {
	if i < len(call.Args) {
		if literal, ok := call.Args[i].(*ast.BasicLit); ok {
			text, _ := strconv.Unquote(literal.Value)
			return text
		}
	}
	return ""
}

// Tests find programs, files of packages and privileges through test/support/need. Otherwise a
// missing dependency could fail on a contributor's machine, or be skipped unnoticed in CI.
func TestDependenciesAreFoundThroughNeed(t *testing.T) {
	provided := regexp.MustCompile(`[^\w.-]+`).Split(read(t, "scripts/deps"), -1)
	systemPath := regexp.MustCompile(`^/(usr|s?bin|lib)/`)
	declared := map[[2]string]bool{} // by package and program
	started := map[[2]string]string{}
	for _, s := range sources(t) {
		if !s.test && !strings.HasPrefix(s.pkg, "test/") || s.pkg == "test/support/need" {
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if n == nil {
				return false
			}
			at := s.path + ":" + strconv.Itoa(s.line(n))
			if e, ok := n.(*ast.BinaryExpr); ok && types.ExprString(e.Y) == "0" && slices.Contains([]string{"os.Getuid()", "os.Geteuid()"}, types.ExprString(e.X)) {
				t.Errorf("%s: check for root with need.Root", at)
			}
			call, ok := n.(*ast.CallExpr)
			if !ok {
				return true
			}
			name, first, second := types.ExprString(call.Fun), stringArgument(call, 0), stringArgument(call, 1)
			switch {
			case name == "exec.LookPath":
				t.Errorf("%s: find the program with need.Program", at)
			case name == "os.Getenv" && first == "CI":
				t.Errorf("%s: report a missing dependency with need.Missing", at)
			case systemPath.MatchString(first) && slices.Contains([]string{"os", "exec", "filepath"}, strings.Split(name, ".")[0]):
				t.Errorf("%s: find %s with need.File or need.Program", at, first)
			case name == "need.Program" && second != "" && !slices.Contains(provided, second):
				t.Errorf("%s: add %s to scripts/deps, or use need.OptionalProgram", at, second)
			case name == "need.Program", name == "need.OptionalProgram":
				declared[[2]string{s.pkg, second}] = true
			case name == "need.NodeModules":
				declared[[2]string{s.pkg, "node"}] = true
			case name == "exec.Command":
				started[[2]string{s.pkg, first}] = at
			case name == "exec.CommandContext":
				started[[2]string{s.pkg, second}] = at
			}
			return true
		})
	}
	for key, at := range started {
		if program := key[1]; program != "" && !strings.HasPrefix(program, ".") && !declared[key] && !slices.Contains(basePrograms, program) {
			t.Errorf("%s: call need.Program before running %s", at, program)
		}
	}
}
