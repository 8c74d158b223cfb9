package database

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Influx is an InfluxDB 1.x server with a database named iot.
type Influx struct {
	Addr string // host and port of the HTTP API
	tb   testing.TB
}

// StartInflux returns a running server.
func StartInflux(tb testing.TB) *Influx {
	tb.Helper()
	program, dir := need.Program(tb, "influxd"), tb.TempDir()
	s := &Influx{wire.FreeAddress(tb), tb}
	settings := fmt.Sprintf(`reporting-enabled = false
bind-address = %q
[meta]
dir = "meta"
[data]
dir = "data"
wal-dir = "wal"
[monitor]
store-enabled = false
[http]
bind-address = %q
`, wire.FreeAddress(tb), s.Addr)
	if err := os.WriteFile(filepath.Join(dir, "influxdb.conf"), []byte(settings), 0o600); err != nil {
		tb.Fatal(err)
	}
	server := exec.Command(program, "-config", "influxdb.conf")
	server.Dir = dir
	if err := server.Start(); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		_ = server.Process.Kill()
		_ = server.Wait()
	})
	for end := time.Now().Add(timeout); ; time.Sleep(20 * time.Millisecond) {
		if _, err := s.TryQuery("CREATE DATABASE iot"); err == nil {
			return s
		} else if time.Now().After(end) {
			tb.Fatal(err)
		}
	}
}

// TryQuery runs an InfluxQL statement and returns its rows. Times are in nanoseconds, and a missing
// value is "<nil>". It is safe for concurrent use.
func (s *Influx) TryQuery(statement string) (rows [][]string, err error) {
	client := http.Client{Timeout: timeout}
	response, err := client.PostForm("http://"+s.Addr+"/query?db=iot&epoch=ns", url.Values{"q": {statement}})
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	var body struct {
		Error   string
		Results [1]struct {
			Error  string
			Series []struct{ Values [][]any }
		}
	}
	decoder := json.NewDecoder(response.Body)
	decoder.UseNumber()
	if err := decoder.Decode(&body); err != nil {
		return nil, err
	} else if text := body.Error + body.Results[0].Error; text != "" {
		return nil, errors.New(text)
	}
	for _, series := range body.Results[0].Series {
		for _, values := range series.Values {
			var row []string
			for _, v := range values {
				row = append(row, fmt.Sprint(v))
			}
			rows = append(rows, row)
		}
	}
	return rows, nil
}

// Query is like TryQuery, but fails the test after an error. It returns one line per row, with |
// between the values.
func (s *Influx) Query(statement string) string {
	s.tb.Helper()
	rows, err := s.TryQuery(statement)
	if err != nil {
		s.tb.Fatal(err)
	}
	return joinRows(rows)
}
