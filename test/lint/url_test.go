package lint

import (
	"go/ast"
	"strings"
	"testing"
)

// Tests must build node URLs with process.URL. Appending an empty address to "mqtt://" would
// connect to any broker on the default port, and the test would then miss its messages.
func TestURLsOfNodesHaveAnAddress(t *testing.T) {
	for _, s := range sources(t) {
		if !strings.HasPrefix(s.pkg, "test/") || s.pkg == "test/support/process" {
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if text, ok := n.(*ast.BasicLit); ok && strings.HasSuffix(text.Value, `mqtt://"`) {
				t.Errorf("%s:%d: build the node URL with process.URL, which handles nodes that are not running", s.path, s.line(n))
			}
			return true
		})
	}
}
