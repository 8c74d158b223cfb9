package main

import (
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
)

// flakyProxy starts a proxy to the broker and returns its URL. It closes each of its first
// connections after forwarding the given number of bytes, without relaying the last responses.
func flakyProxy(t *testing.T, broker string, connections int32, bytes int64) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	var made atomic.Int32
	go func() { // ends with l
		for {
			from, err := l.Accept()
			if err != nil {
				return
			}
			to, err := net.Dial("tcp", broker)
			if err != nil {
				from.Close()
				return
			}
			limit := bytes
			if made.Add(1) > connections {
				limit = 1 << 40
			}
			go func() { // ends with the connection
				io.CopyN(to, from, limit)
				from.Close()
				to.Close()
			}()
			go func() { // ends with the connection
				io.Copy(from, to)
				from.Close()
			}()
		}
	}()
	return "mqtt://" + l.Addr().String()
}

// pub --lines delivers every line despite repeated disconnects, and exactly once at QoS 2.
func TestPubLinesSurvivesDisconnects(t *testing.T) {
	b := broker(t)
	const lines = 300
	var in strings.Builder
	for i := range lines {
		fmt.Fprintf(&in, "line %d\n", i)
	}
	for _, version := range []string{"5", "3.1.1"} {
		for _, qos := range []string{"", "2"} {
			t.Run(version+" "+qos, func(t *testing.T) {
				topic := "lines/" + version + "/" + qos
				out, ended := start(t, "sub", "-b", b.url, "-q", "2", "-d", topic)
				out.await(t, "<- SUBACK")
				args := []string{"pub", "-V", version, "-l", topic, "-b", flakyProxy(t, strings.TrimPrefix(b.url, "mqtt://"), 3, 2000), "-b", flakyProxy(t, strings.TrimPrefix(b.url, "mqtt://"), 2, 1500)}
				if qos != "" {
					args = append(args, "-q", qos)
				}
				if _, err := command(t, in.String(), args...); err != nil {
					t.Fatal(err)
				}
				if _, err := command(t, "", "pub", "-b", b.url, "-q", "2", topic, "the end"); err != nil {
					t.Fatal(err)
				}
				text := out.await(t, "(?m)^the end$")
				for i := range lines {
					if n := strings.Count(text, fmt.Sprintf("\nline %d\n", i)); n == 0 || qos == "2" && n != 1 {
						t.Errorf("line %d came %d times", i, n)
					}
				}
				select {
				case err := <-ended:
					t.Error(err)
				default:
				}
			})
		}
	}
}
