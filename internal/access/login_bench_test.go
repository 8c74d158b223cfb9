package access_test

import (
	"context"
	"crypto/pbkdf2"
	"crypto/sha512"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// nodeWithUsers starts a node with users u0 to u9, whose passwords are hashed by hash, and the user
// carl, whose hash has the production cost. If hash is nil, the node has no users.
func nodeWithUsers(b *testing.B, hash func([]byte) users.PasswordHash) string {
	b.Helper()
	if hash == nil {
		return guardedBy(b, nil)
	}
	return guardedBy(b, func(f *users.File) (err error) {
		for i := range 10 {
			err = errors.Join(err, f.Set(&users.User{Name: fmt.Sprint("u", i), Hash: hash([]byte("sesame"))}))
		}
		return errors.Join(err, f.Set(&users.User{Name: "carl", Hash: users.HashPassword([]byte("sesame"))}))
	})
}

func guardedBy(b *testing.B, addUsers func(f *users.File) error) string {
	b.Helper()
	cfg := millrace.Defaults()
	cfg.Node.DataDir, cfg.Admin.Address = b.TempDir(), ""
	cfg.Limits.RefusalDelay = 0 // do not throttle the flood of logins
	cfg.Listeners = map[string]millrace.Listener{"tcp": {Type: millrace.MQTT, Address: "127.0.0.1:0"}}
	if addUsers != nil {
		if err := users.Edit(filepath.Join(cfg.Node.DataDir, "users"), addUsers); err != nil {
			b.Fatal(err)
		}
	}
	n, err := millrace.Start(b.Context(), cfg, nodetest.Discard())
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { n.Stop(context.Background()) })
	return n.Addr("tcp").String()
}

// tryConnect connects and returns the CONNACK reason code.
func tryConnect(address string, i int, user, password string) (net.Conn, byte, error) {
	return tryConnectFrom(1, address, i, user, password)
}

// tryConnectFrom is like tryConnect, but connects from the loopback address numbered from.
func tryConnectFrom(from byte, address string, i int, user, password string) (net.Conn, byte, error) {
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, from)}}
	c, err := d.Dial("tcp", address)
	if err != nil {
		return nil, 0, err
	}
	p := mqtt.Connect{Version: mqtt.V311, CleanStart: true, ClientID: fmt.Append(nil, "c", i), HasUsername: true, Username: []byte(user), HasPassword: true, Password: []byte(password)}
	var ack [4]byte
	if _, err = c.Write(p.Append(nil, mqtt.V311)); err == nil {
		_, err = io.ReadFull(c, ack[:])
	}
	return c, ack[3], err
}

// BenchmarkLogin measures one client connecting and disconnecting, with 50 running concurrently.
// The node and the clients share the process.
func BenchmarkLogin(b *testing.B) {
	for _, c := range []struct {
		name string
		hash func([]byte) users.PasswordHash
	}{{"nobody", nil}, {"drawn password", users.HashSecret}, {"known Argon2id", users.HashPassword}} {
		b.Run(c.name, func(b *testing.B) {
			address := nodeWithUsers(b, c.hash)
			for i := range 10 { // log in once so that the credentials are cached
				conn, _, err := tryConnect(address, i, fmt.Sprint("u", i), "sesame")
				if err != nil {
					b.Fatal(err)
				}
				conn.Close()
			}
			var next atomic.Int64
			b.SetParallelism(25)
			b.ResetTimer()
			b.RunParallel(func(pb *testing.PB) {
				for pb.Next() {
					i := int(next.Add(1))
					conn, code, err := tryConnect(address, i, fmt.Sprint("u", i%10), "sesame")
					if err != nil || code != 0 {
						b.Error(code, err)
						return
					}
					conn.Close()
				}
			})
		})
	}
}

// BenchmarkBesideAFlood measures the ping latency of a connected client while other clients guess
// passwords as fast as they can.
func BenchmarkBesideAFlood(b *testing.B) {
	for _, c := range []struct{ guessers, addresses int }{{0, 1}, {200, 1}, {200, 200}} {
		b.Run(fmt.Sprintf("%d guess from %d addresses", c.guessers, c.addresses), func(b *testing.B) {
			address := nodeWithUsers(b, users.HashSecret)
			conn, code, err := tryConnect(address, 0, "u0", "sesame")
			if err != nil || code != 0 {
				b.Fatal(code, err)
			}
			defer conn.Close()
			var guesses atomic.Int64
			defer startPasswordGuessers(address, c.guessers, c.addresses, &guesses)()
			time.Sleep(2 * time.Second)
			began, start := guesses.Load(), time.Now()
			var waits []time.Duration
			for b.Loop() {
				waits = append(waits, measurePings(b, conn, time.After(time.Second))...)
			}
			b.ReportMetric(float64(guesses.Load()-began)/time.Since(start).Seconds(), "guesses/s")
			report(b, "", waits)
		})
	}
}

// BenchmarkStorm measures 9,000 clients reconnecting at once, each with its own password that is
// expensive to verify, while one connected client sends pings. The node and the clients share the
// process.
func BenchmarkStorm(b *testing.B) {
	const clients, dialers = 9_000, 64 // two file descriptors per client; the limit is 20,000
	// cheap returns a hash that is fast to generate but costs the node as much to verify as a real
	// one.
	cheap := func(password []byte) users.PasswordHash {
		sum, err := pbkdf2.Key(sha512.New, string(password), []byte("salt of a storm"), 1, sha512.Size)
		if err != nil {
			b.Fatal(err)
		}
		return users.PasswordHash("$7$1$" + base64.StdEncoding.EncodeToString([]byte("salt of a storm")) + "$" + base64.StdEncoding.EncodeToString(sum))
	}
	for _, flood := range []bool{false, true} {
		b.Run(fmt.Sprintf("guesses beside it: %t", flood), func(b *testing.B) {
			address := guardedBy(b, func(f *users.File) (err error) {
				for i := range clients {
					err = errors.Join(err, f.Set(&users.User{Name: fmt.Sprint("u", i), Hash: cheap(fmt.Append(nil, "p", i))}))
				}
				return errors.Join(err, f.Set(&users.User{Name: "carl", Hash: users.HashPassword([]byte("sesame"))}))
			})
			conns := make([]net.Conn, clients)
			all := func() {
				var wg sync.WaitGroup
				for d := range dialers {
					wg.Go(func() {
						for i := d; i < clients; i += dialers {
							c, code, err := tryConnectFrom(byte(2+i%200), address, i, fmt.Sprint("u", i), fmt.Sprint("p", i))
							if err != nil || code != 0 {
								b.Error(code, err)
								return
							}
							conns[i] = c
						}
					})
				}
				wg.Wait()
			}
			all()
			stays, _, err := tryConnect(address, clients, "u0", "p0")
			if err != nil {
				b.Fatal(err)
			}
			defer stays.Close()
			if flood {
				defer startPasswordGuessers(address, 200, 200, new(atomic.Int64))()
			}
			before := measurePings(b, stays, time.After(2*time.Second))
			b.ResetTimer()
			var during []time.Duration
			for b.Loop() {
				for _, c := range conns {
					c.Close()
				}
				back := make(chan time.Time)
				go func() { all(); close(back) }() // exits when all clients have reconnected
				during = append(during, measurePings(b, stays, back)...)
			}
			for _, c := range conns {
				c.Close()
			}
			report(b, "before", before)
			report(b, "during", during)
		})
	}
}

// measurePings records ping round-trip times until done fires.
func measurePings(b *testing.B, c net.Conn, done <-chan time.Time) (waits []time.Duration) {
	for {
		select {
		case <-done:
			return waits
		case <-time.After(time.Millisecond):
		}
		at := time.Now()
		_, err := c.Write([]byte{0xC0, 0})
		if err == nil {
			_, err = io.ReadFull(c, make([]byte, 2))
		}
		if err != nil {
			b.Fatal(err)
		}
		waits = append(waits, time.Since(at))
	}
}

func report(b *testing.B, when string, waits []time.Duration) {
	slices.Sort(waits)
	b.ReportMetric(float64(waits[len(waits)/2].Microseconds()), "µs-p50-"+when)
	b.ReportMetric(float64(waits[len(waits)*99/100].Microseconds()), "µs-p99-"+when)
}

// startPasswordGuessers starts clients that guess passwords until stop is called. 200 guessers make
// 1,000 attempts per second.
func startPasswordGuessers(address string, guessers, addresses int, guesses *atomic.Int64) (stop func()) {
	done := make(chan struct{})
	var all sync.WaitGroup
	for g := range guessers {
		all.Go(func() {
			for i := 0; ; i++ {
				select {
				case <-done:
					return
				case <-time.After(200 * time.Millisecond):
				}
				if c, _, _ := tryConnectFrom(byte(2+g%addresses), address, 100_000+g, "carl", fmt.Sprint(g, i)); c != nil {
					guesses.Add(1)
					c.Close()
				}
			}
		})
	}
	return func() { close(done); all.Wait() }
}
