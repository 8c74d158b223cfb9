// Package database runs PostgreSQL and InfluxDB servers for tests. Each server listens on loopback,
// has its own temporary directory, and stops when its test ends.
package database

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// timeout limits the start of a server, and each query.
const timeout = 2 * time.Minute

// Postgres is a PostgreSQL server. Its superuser, postgres, needs no password. Other users do.
type Postgres struct {
	Addr string // host and port
	Dir  string // data directory

	tb     testing.TB
	user   *syscall.SysProcAttr
	server *exec.Cmd // nil while the server is stopped
}

// NewPostgres creates a database cluster without starting its server.
func NewPostgres(tb testing.TB) *Postgres {
	tb.Helper()
	initdb := need.Program(tb, "initdb")
	// Do not use the test's own temporary directory. The server may run as a different user who
	// cannot access it.
	dir, err := os.MkdirTemp("", "postgres")
	if err != nil {
		tb.Fatal(err)
	}
	p := &Postgres{Addr: wire.FreeAddress(tb), Dir: dir, tb: tb}
	tb.Cleanup(func() {
		p.Kill()
		if tb.Failed() {
			log, _ := os.ReadFile(filepath.Join(dir, "server.log"))
			tb.Logf("end of the PostgreSQL log:\n%s", log[max(0, len(log)-3000):])
		}
		_ = os.RemoveAll(dir)
	})
	p.user = need.OrdinaryUser(tb, initdb, dir)
	c := exec.Command(initdb, "--pgdata", dir, "--username", "postgres", "--auth", "trust", "--encoding", "UTF8", "--locale", "C", "--no-sync")
	c.Dir, c.SysProcAttr = dir, p.user
	if out, err := c.CombinedOutput(); err != nil {
		tb.Fatalf("initdb: %v\n%s", err, out)
	}
	p.WriteFile("pg_hba.conf", []byte("host all,replication postgres all trust\nhost all all all scram-sha-256\n"))
	return p
}

// StartPostgres returns a running server with an empty database.
func StartPostgres(tb testing.TB) *Postgres {
	tb.Helper()
	p := NewPostgres(tb)
	p.Start()
	return p
}

// WriteFile writes a file in the data directory that only the server's user can read.
func (p *Postgres) WriteFile(name string, content []byte) {
	p.tb.Helper()
	c := exec.Command("sh", "-c", `umask 077 && cat >"$0"`, name)
	c.Dir, c.SysProcAttr, c.Stdin = p.Dir, p.user, strings.NewReader(string(content))
	if out, err := c.CombinedOutput(); err != nil {
		p.tb.Fatalf("%s: %v\n%s", name, err, out)
	}
}

// URL returns the URL of the superuser's database.
func (p *Postgres) URL() string { return "postgres://postgres@" + p.Addr + "/postgres" }

// Start starts the server with settings of the form NAME=VALUE, and waits until it answers queries.
func (p *Postgres) Start(settings ...string) {
	p.tb.Helper()
	host, port, _ := net.SplitHostPort(p.Addr)
	args := []string{"-D", p.Dir, "-h", host, "-p", port, "-k", "", "-c", "jit=off", "-c", "shared_buffers=32MB", "-c", "dynamic_shared_memory_type=mmap"}
	for _, s := range settings {
		args = append(args, "-c", s)
	}
	log, err := os.OpenFile(filepath.Join(p.Dir, "server.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o666)
	if err != nil {
		p.tb.Fatal(err)
	}
	defer log.Close()
	p.server = exec.Command(need.Program(p.tb, "postgres"), args...)
	p.server.Dir = p.Dir
	p.server.SysProcAttr = p.user
	p.server.Stderr = log
	if err := p.server.Start(); err != nil {
		p.server = nil
		p.tb.Fatal(err)
	}
	for end := time.Now().Add(timeout); ; time.Sleep(20 * time.Millisecond) {
		if _, err := p.TryQuery("SELECT 1"); err == nil {
			return
		} else if time.Now().After(end) {
			p.tb.Fatal(err)
		}
	}
}

// Kill ends all processes of the server at once, without a checkpoint. The next start performs
// crash recovery.
func (p *Postgres) Kill() {
	if p.server != nil {
		_ = p.server.Process.Signal(syscall.SIGQUIT) // an immediate shutdown
		_ = p.server.Wait()
		p.server = nil
	}
}

// TryQuery runs SQL statements as the superuser. It returns the rows of the last statement, with
// NULL as the text "NULL". It is safe for concurrent use.
func (p *Postgres) TryQuery(sql string) (rows [][]string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := pgconn.Connect(ctx, p.URL()+"?sslmode=disable&timezone=UTC")
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return nil, fmt.Errorf("%.200s: %w", sql, err)
	}
	for _, values := range results[len(results)-1].Rows {
		row := make([]string, len(values))
		for i, v := range values {
			row[i] = string(v)
			if v == nil {
				row[i] = "NULL"
			}
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// Query is like TryQuery, but fails the test after an error. It returns one line per row, with |
// between the values.
func (p *Postgres) Query(sql string) string {
	p.tb.Helper()
	rows, err := p.TryQuery(sql)
	if err != nil {
		p.tb.Fatal(err)
	}
	return joinRows(rows)
}

func joinRows(rows [][]string) string {
	lines := make([]string, len(rows))
	for i, row := range rows {
		lines[i] = strings.Join(row, "|")
	}
	return strings.Join(lines, "\n")
}
