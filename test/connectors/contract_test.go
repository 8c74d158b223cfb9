package connectors

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/support/database"
)

// This file is the part of the conformance suite in which a fault ends. Every type must then
// deliver again, without a restart and without a loss. TestConformanceBadMessages and
// TestKafkaRecordThatClosesTheConnection cover oversized messages.

// contractFaults switches the faults of an endpoint on and off.
type contractFaults struct {
	// prepare runs before the connector starts, and returns settings for it.
	prepare func() []string
	// setPassword changes the password of the user site. It is nil if the type has no secret.
	setPassword func(string)
	// deny takes the permission to write away, and remove the destination.
	deny, remove func(isOn bool)
}

func TestContract(t *testing.T) {
	t.Parallel()
	forEachType(t, func(t *testing.T, e *endpoint) {
		f, secret := e.faults, writeFile(t, "first", 0o600)
		settings := slices.Concat(e.settings, f.prepare(), []string{"timeout=1s"})
		writeSecret := func(text string) {
			if err := os.WriteFile(secret, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if f.setPassword != nil {
			f.setPassword("first")
			settings = append(settings, "username=site", "password_file="+secret)
		}
		s := startSite(t)
		survive := func(what string, fault func(isOn bool)) {
			t.Log(what)
			fault(true)
			s.publishNumbers(4, 2)
			s.waitForState("waiting")
			fault(false)
			s.expectDelivery(e, 0)
			s.waitForState("sending")
		}
		cutting := func(fault func(bool)) func(bool) {
			return func(isOn bool) {
				if fault(isOn); isOn {
					e.link.redirect(e.link.redirect(""))
				}
			}
		}
		fromTheStart := func(fault func(bool)) func(bool) {
			return func(isOn bool) {
				if fault(isOn); isOn {
					s.restart(farSettings(settings...)...)
					s.publisher = s.join("publisher")
				}
			}
		}
		survive("a permission that is granted late", fromTheStart(f.deny))
		if f.setPassword != nil {
			survive("a wrong secret", fromTheStart(func(isOn bool) { writeSecret(map[bool]string{true: "wrong", false: "first"}[isOn]) }))
			survive("a rotated secret", cutting(func(isOn bool) {
				if isOn {
					f.setPassword("second")
				} else {
					writeSecret("second")
				}
			}))
		}
		survive("a destination that is created again", cutting(f.remove))
		survive("a hang", e.link.isFrozen.Store)
	})
}

// accessState is what a gateway in front of an endpoint lets through.
type accessState struct {
	password            atomic.Value // a string
	isDenied, isRemoved atomic.Bool
}

func (a *accessState) faults(prepare func()) contractFaults {
	return contractFaults{
		prepare:     func() []string { prepare(); return nil },
		setPassword: func(p string) { a.password.Store(p) }, deny: a.isDenied.Store, remove: a.isRemoved.Store,
	}
}

// httpFaults puts a gateway in front of a server. Like many, it answers a wrong password with 403,
// which could also be about one message.
func (e *endpoint) httpFaults(t *testing.T, far string) contractFaults {
	a := new(accessState)
	return a.faults(func() {
		proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: far})
		gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch _, password, _ := r.BasicAuth(); {
			case password != a.password.Load(), a.isDenied.Load():
				w.WriteHeader(http.StatusForbidden)
			case a.isRemoved.Load():
				w.WriteHeader(http.StatusNotFound)
			default:
				proxy.ServeHTTP(w, r)
			}
		}))
		t.Cleanup(gateway.Close)
		e.link.redirect(gateway.Listener.Addr().String())
	})
}

// brokerFaults puts a gateway in front of a broker, which closes the connections that it refuses.
func (e *endpoint) brokerFaults(t *testing.T, far string) contractFaults {
	a := new(accessState)
	return a.faults(func() {
		e.relayUnless(t, far, func(written []byte) bool {
			isConnect := bytes.Contains(written, []byte("\x00\x04MQTT"))
			return isConnect && (a.isDenied.Load() || a.isRemoved.Load() || !bytes.HasSuffix(written, []byte(a.password.Load().(string))))
		})
	})
}

func (e *endpoint) programFaults(t *testing.T, script string) contractFaults {
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	return contractFaults{
		prepare: func() []string { return nil },
		deny:    func(isOn bool) { check(os.Chmod(script, map[bool]os.FileMode{true: 0o600, false: 0o700}[isOn])) },
		remove: func(isOn bool) {
			names := map[bool]string{true: script, false: script + ".old"}
			check(os.Rename(names[isOn], names[!isOn]))
		},
	}
}

func (e *endpoint) postgresFaults(db *database.Postgres) contractFaults {
	run := func(on, off string) func(bool) {
		return func(isOn bool) { db.Query(map[bool]string{true: on, false: off}[isOn]) }
	}
	return contractFaults{
		prepare: func() []string {
			db.Query("CREATE ROLE site LOGIN; GRANT ALL ON SCHEMA public TO site; GRANT ALL ON arrived_n_seq TO site")
			return []string{"url=postgres://" + e.link.address() + "/postgres?sslmode=disable"}
		},
		setPassword: func(p string) { db.Query("ALTER ROLE site PASSWORD '" + p + "'") },
		deny:        run("REVOKE ALL ON arrived FROM site", "GRANT INSERT ON arrived TO site"),
		remove:      run("ALTER TABLE arrived RENAME TO gone", "CREATE TABLE arrived (LIKE gone INCLUDING ALL); GRANT INSERT ON arrived TO site"),
	}
}

func (e *endpoint) kafkaFaults(t *testing.T, c *kgo.Client, fake *kfake.Cluster) contractFaults {
	a := new(accessState)
	answer := func(key kmsg.Key, fill func(kmsg.Request, kmsg.Response) (isAnswered bool)) {
		fake.ControlKey(key.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
			fake.KeepControl()
			response := r.ResponseKind()
			return response, nil, fill(r, response)
		})
	}
	f := a.faults(nil)
	f.remove = func(isOn bool) { setKafkaTopic(t, c, !isOn) }
	f.prepare = func() []string {
		answer(kmsg.SASLHandshake, func(kmsg.Request, kmsg.Response) bool { return true })
		answer(kmsg.SASLAuthenticate, func(r kmsg.Request, to kmsg.Response) bool {
			if !bytes.HasSuffix(r.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes, []byte(a.password.Load().(string))) {
				to.(*kmsg.SASLAuthenticateResponse).ErrorCode = kerr.SaslAuthenticationFailed.Code
			}
			return true
		})
		answer(kmsg.InitProducerID, func(_ kmsg.Request, to kmsg.Response) bool {
			to.(*kmsg.InitProducerIDResponse).ErrorCode = kerr.ClusterAuthorizationFailed.Code
			return a.isDenied.Load()
		})
		return []string{"sasl_mechanism=plain"}
	}
	return f
}

// setKafkaTopic creates or deletes the topic ok, and makes c follow that.
func setKafkaTopic(t *testing.T, c *kgo.Client, exists bool) {
	t.Helper()
	var request kmsg.Request = &kmsg.DeleteTopicsRequest{TopicNames: []string{"ok"}, Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: new("ok")}}}
	if exists {
		request = &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "ok", NumPartitions: 1, ReplicationFactor: 1}}}
	}
	if _, err := c.Request(t.Context(), request); err != nil {
		t.Fatal(err)
	}
	if c.PurgeTopicsFromClient("ok"); exists {
		c.AddConsumeTopics("ok")
	}
}
