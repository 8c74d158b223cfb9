package connectors

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Each recipe has five code blocks: tables, configuration, commands, a query and its output.
func TestDatabaseRecipes(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/integrations/database-recipes.md")
	if err != nil {
		t.Fatal(err)
	}
	program, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	db, tested := database.StartPostgres(t), 0
	db.Query("CREATE ROLE millrace LOGIN PASSWORD 'sesame'")
	db.Query("CREATE DATABASE iot OWNER millrace")
	for _, section := range strings.Split(string(page), "\n## ")[1:] {
		title, _, _ := strings.Cut(section, "\n")
		blocks := regexp.MustCompile("(?s)```\\w+\n(.*?)```").FindAllStringSubmatch(section, -1)
		if len(blocks) == 0 {
			continue
		} else if tested++; len(blocks) != 5 {
			t.Fatalf("%s has %d code blocks, want 5", title, len(blocks))
		}
		t.Run(title, func(t *testing.T) {
			psql := func(sql string) string {
				out, _ := exec.Command(need.Program(t, "psql"), "-X", "--csv", "postgres://millrace:sesame@"+db.Addr+"/iot", "-c", sql).CombinedOutput()
				return string(out)
			}
			expectParts(t, psql(blocks[0][1]), "CREATE TABLE")
			settings := strings.NewReplacer("localhost", db.Addr, "db.password", writeFile(t, "sesame\n", 0o600)).Replace(blocks[1][1])
			address := wire.FreeAddress(t)
			node := exec.Command(program, "serve", "-c", writeFile(t, settings, 0o600), "--set", "listeners.mqtt.address="+address, "--set", "node.data_dir="+t.TempDir(), "--set", "admin.address=")
			runBroker(t, address, node.Path, node.Args[1:]...)
			commands := exec.Command("sh", "-ec", strings.ReplaceAll(blocks[2][1], "millrace pub ", "millrace pub --broker "+process.URL(address)+" "))
			commands.Env = append(os.Environ(), "PATH="+filepath.Dir(program)+":"+os.Getenv("PATH"))
			if out, err := commands.CombinedOutput(); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
			got := ""
			defer func() { expectText(t, got, blocks[4][1]) }()
			waitUntil(t, "the query has its documented result", func() bool {
				got = psql(blocks[3][1])
				return got == blocks[4][1]
			})
		})
	}
	if tested < 5 {
		t.Errorf("found %d recipes, want at least 5", tested)
	}
}
