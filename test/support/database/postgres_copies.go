package database

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// runClient runs a client program as the server's user, and returns its output.
func (p *Postgres) runClient(input, program string, args ...string) string {
	p.tb.Helper()
	var errors strings.Builder
	c := exec.Command(need.Program(p.tb, program), append(args, "--dbname", p.URL())...)
	c.Dir, c.SysProcAttr, c.Stdin, c.Stderr = p.Dir, p.user, strings.NewReader(input), &errors
	out, err := c.Output()
	if err != nil {
		p.tb.Fatalf("%s: %v\n%s", program, err, &errors)
	}
	return string(out)
}

// StartStandby returns a running asynchronous standby of p.
func (p *Postgres) StartStandby() *Postgres {
	p.tb.Helper()
	standby := NewPostgres(p.tb)
	entries, _ := os.ReadDir(standby.Dir) // pg_basebackup reports a directory that is not empty
	for _, entry := range entries {
		_ = os.RemoveAll(filepath.Join(standby.Dir, entry.Name()))
	}
	p.runClient("", "pg_basebackup", "--pgdata", standby.Dir, "--write-recovery-conf", "--checkpoint", "fast", "--no-sync")
	standby.Start()
	return standby
}

// RestoreFromDump returns a running server into which a dump of p was restored.
func (p *Postgres) RestoreFromDump() *Postgres {
	p.tb.Helper()
	restored := StartPostgres(p.tb)
	restored.runClient(p.runClient("", "pg_dump"), "psql", "--set", "ON_ERROR_STOP=1")
	return restored
}

// ReplaceWith kills p's server, and serves the data of other at p's address. If other is a standby,
// it is promoted.
func (p *Postgres) ReplaceWith(other *Postgres) {
	p.tb.Helper()
	p.Kill()
	other.Kill()
	p.Dir = other.Dir
	p.Start()
	p.Query("SELECT pg_promote() WHERE pg_is_in_recovery()")
}

// StartPgBouncer starts PgBouncer in transaction mode in front of p, and returns its address.
func (p *Postgres) StartPgBouncer() string {
	p.tb.Helper()
	address := wire.FreeAddress(p.tb)
	host, port, _ := net.SplitHostPort(address)
	_, serverPort, _ := net.SplitHostPort(p.Addr)
	p.WriteFile("pgbouncer.ini", fmt.Appendf(nil, "[databases]\n* = host=%s port=%s user=postgres\n[pgbouncer]\nlisten_addr = %[1]s\nlisten_port = %[3]s\n"+
		"unix_socket_dir =\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 2\n", host, serverPort, port))
	c := exec.Command(need.Program(p.tb, "pgbouncer"), "pgbouncer.ini")
	c.Dir, c.SysProcAttr = p.Dir, p.user
	if err := c.Start(); err != nil {
		p.tb.Fatal(err)
	}
	p.tb.Cleanup(func() { _, _ = c.Process.Kill(), c.Wait() })
	for end := time.Now().Add(timeout); ; time.Sleep(20 * time.Millisecond) {
		if conn, err := net.Dial("tcp", address); err == nil {
			conn.Close()
			return address
		} else if time.Now().After(end) {
			p.tb.Fatal(err)
		}
	}
}
