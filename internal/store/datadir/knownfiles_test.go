package datadir

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
)

//go:generate go test -run ^TestContentsPage$ -update
var update = flag.Bool("update", false, "write the table of docs/operations/operating.md")

// The table of data directory files in docs/operations/operating.md matches Contents.
func TestContentsPage(t *testing.T) {
	const page, begin, end = "../../../docs/operations/operating.md", "Change Contents there. -->\n\n", "\n## "
	var table strings.Builder
	table.WriteString("| Path in `node.data_dir` | Contents | In a backup |\n| --- | --- | --- |\n")
	for _, c := range Contents {
		saved := "yes"
		if !c.Saved {
			saved = "no"
		}
		fmt.Fprintf(&table, "| `%s` | %s | %s |\n", c.Name, c.What, saved)
	}
	table.WriteString("| Outside the directory | configuration file, certificates, private keys, and other files that the configuration refers to | no |\n")
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, found := strings.Cut(string(text), begin)
	_, after, more := strings.Cut(rest, end)
	if !found || !more {
		t.Fatalf("%s has no place for the table", page)
	}
	want := before + begin + table.String() + end + after
	if *update {
		if err := os.WriteFile(page, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if string(text) != want {
		t.Errorf("%s is not current: make docs", page)
	}
}
