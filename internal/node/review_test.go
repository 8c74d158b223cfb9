package node

import (
	"context"
	"crypto/tls"
	"crypto/x509/pkix"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// reviewRig is a node with a TLS listener, a CRL and users, which also accepts anonymous clients.
// Its CA file has a root, the root's intermediate CA "region", and the region's CA "factory".
type reviewRig struct {
	*Node
	t                     *testing.T
	dir                   string
	cfg                   *config.Config
	root, region, factory tls.Certificate
	dialer                net.Dialer
}

func newReviewRig(t *testing.T, change func(r *reviewRig, c *config.Config)) *reviewRig {
	r := &reviewRig{t: t, dir: t.TempDir(), root: testcert.NewCA("root")}
	r.region = testcert.IssueCA(r.root, "region")
	r.factory = testcert.IssueCA(r.region, "factory")
	files := config.TLS{Cert: filepath.Join(r.dir, "cert.pem"), Key: filepath.Join(r.dir, "key.pem"), ClientAuth: config.ClientAuthOptional}
	files.ClientCA = r.write("ca.pem", string(testcert.PEM(r.factory))+string(testcert.PEM(r.region))+string(testcert.PEM(r.root)))
	if err := testcert.WriteFiles(testcert.Issue(r.root, pkix.Name{}, "localhost"), files.Cert, files.Key); err != nil {
		t.Fatal(err)
	}
	r.Node = start(t, filepath.Join(r.dir, "data"), func(c *config.Config) {
		c.Listeners["tls"] = config.Listener{Type: "mqtts", Address: "127.0.0.1:0", TLS: files}
		c.Admin.Address, c.Access.Anonymous, c.Access.CertificateUser = "127.0.0.1:0", "true", "common_name"
		c.Access.CRL, c.Access.Users = r.revoke(r.root), r.writeUsers("anna", "ben")
		if r.cfg = c; change != nil {
			change(r, c)
		}
	})
	return r
}

func (r *reviewRig) write(name, text string) (path string) {
	path = filepath.Join(r.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		r.t.Fatal(err)
	}
	return path
}

// writeUsers writes a password file in which each password is the user's name.
func (r *reviewRig) writeUsers(names ...string) (path string) {
	var text strings.Builder
	for _, name := range names {
		fmt.Fprintf(&text, "%s:%s\n", name, users.HashSecret([]byte(name)))
	}
	return r.write("users", text.String())
}

func (r *reviewRig) revoke(ca tls.Certificate, revoked ...tls.Certificate) (path string) {
	return r.write("crl.pem", string(testcert.RevocationList(ca, revoked...)))
}

func (r *reviewRig) issue(name string) tls.Certificate {
	return testcert.Issue(r.factory, pkix.Name{CommonName: name})
}

func (r *reviewRig) mustReload() {
	r.t.Helper()
	if err := r.Reload(r.cfg); err != nil {
		r.t.Fatal(err)
	}
}

// callBans sends a request for the ban with the path KIND/VALUE.
func (r *reviewRig) callBans(method, path, body string) {
	r.t.Helper()
	request, _ := http.NewRequest(method, "http://"+r.AdminAddr().String()+"/api/v1/bans/"+path, strings.NewReader(body))
	request.Header.Set("Content-Type", "application/json")
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil || response.Body.Close() != nil || response.StatusCode >= 300 {
		r.t.Fatalf("%s %s: %v, %v", method, path, response, err)
	}
}

// connect sends a CONNECT over TLS and returns the connection with the code of its CONNACK.
func (r *reviewRig) connect(p wire.Connect, certificates ...tls.Certificate) (*wire.Conn, mqtt.ReasonCode) {
	r.t.Helper()
	c := r.sendConnect(p, certificates...)
	return c, mqtt.ReasonCode(c.Expect(wire.CONNACK).Code)
}

func (r *reviewRig) sendConnect(p wire.Connect, certificates ...tls.Certificate) *wire.Conn {
	r.t.Helper()
	socket, err := tls.DialWithDialer(&r.dialer, "tcp", r.Addr("tls").String(), &tls.Config{RootCAs: testcert.Pool(r.root), ServerName: "localhost", Certificates: certificates})
	if err != nil {
		r.t.Fatal(err)
	}
	c := wire.New(r.t, socket, wire.V5, p.ClientID)
	p.Version = wire.V5
	c.Write(p.Bytes())
	return c
}

func (r *reviewRig) join(p wire.Connect, certificates ...tls.Certificate) *wire.Conn {
	r.t.Helper()
	c, code := r.connect(p, certificates...)
	if code != mqtt.Success {
		r.t.Fatalf("%s is refused: %v", p.ClientID, code)
	}
	return c
}

// persistentLogin returns the CONNECT of a persistent session. user is "" for an anonymous client.
func persistentLogin(id, user string) wire.Connect {
	p := wire.Connect{ClientID: id, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 600)}}
	if user != "" {
		p.Username, p.Password = &user, &user
	}
	return p
}

// A revoked CA takes all certificates below it along, whichever part of its chain a client sends.
func TestRevokedIntermediateCA(t *testing.T) {
	for name, revoke := range map[string]func(r *reviewRig){
		"the issuer":          func(r *reviewRig) { r.revoke(r.region, r.factory) },
		"the issuer's issuer": func(r *reviewRig) { r.revoke(r.root, r.region) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newReviewRig(t, nil)
			device := r.issue("meter")
			connected, other := r.join(wire.Connect{ClientID: "a"}, device), r.join(wire.Connect{ClientID: "b"}, testcert.Issue(r.root, pkix.Name{CommonName: "other"}))
			revoke(r)
			r.mustReload()
			for _, next := range []tls.Certificate{r.factory, r.region, r.root} {
				if _, code := r.connect(wire.Connect{ClientID: "c"}, device); code != mqtt.NotAuthorized {
					t.Fatalf("a client that sends %d certificates gets %v", len(device.Certificate), code)
				}
				device.Certificate = append(device.Certificate, next.Leaf.Raw)
			}
			connected.Refused(byte(mqtt.NotAuthorized))
			other.Quiet()
		})
	}
}

// The restrictions of a dynamic security file apply however the client was authenticated.
func TestDynsecRestrictsCertificateUsers(t *testing.T) {
	for _, restriction := range []string{`"disabled": true`, `"clientid": "other"`} {
		r := newReviewRig(t, func(r *reviewRig, c *config.Config) {
			c.Access.Users = r.write("dynamic-security.json", `{"clients": [{"username": "meter"}, {"username": "valve"}]}`)
		})
		meter, valve := r.join(wire.Connect{ClientID: "m"}, r.issue("meter")), r.join(wire.Connect{ClientID: "v"}, r.issue("valve"))
		r.write("dynamic-security.json", `{"clients": [{"username": "meter", `+restriction+`}, {"username": "valve", "clientid": "v"}]}`)
		r.mustReload()
		if _, code := r.connect(wire.Connect{ClientID: "m"}, r.issue("meter")); code != mqtt.NotAuthorized {
			t.Fatalf("%s: a new connection gets %v", restriction, code)
		}
		meter.Refused(byte(mqtt.NotAuthorized))
		valve.Quiet()
	}
}

// A change of the access settings disconnects exactly the clients that could no longer log in.
func TestStricterAccessSettingsDisconnectClients(t *testing.T) {
	const secret = "a secret of at least thirty-two bytes"
	token, err := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"sub": "carl", "iss": "us"}).SignedString([]byte(secret))
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		change func(a *config.Access)
		closes string
	}{
		"no anonymous clients":  {func(a *config.Access) { a.Anonymous = "auto" }, "anonymous"},
		"no password file":      {func(a *config.Access) { a.Order = []string{"certificate", "jwt"} }, "password"},
		"no JWT":                {func(a *config.Access) { a.JWT.Secret = "" }, "jwt"},
		"another JWT secret":    {func(a *config.Access) { a.JWT.Secret += "!" }, "jwt"},
		"another JWT issuer":    {func(a *config.Access) { a.JWT.Issuer = "them" }, "jwt"},
		"another JWT audience":  {func(a *config.Access) { a.JWT.Audience = "payroll" }, "jwt"},
		"the same JWT issuer":   {func(a *config.Access) { a.JWT.Issuer = "us" }, ""},
		"no certificate user":   {func(a *config.Access) { a.CertificateUser = "none" }, "certificate"},
		"another name as users": {func(a *config.Access) { a.CertificateUser = "dns" }, "certificate"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newReviewRig(t, func(_ *reviewRig, c *config.Config) { c.Access.JWT.Secret, c.Access.JWT.Audience = secret, "any" })
			clients := map[string]*wire.Conn{
				"anonymous":   r.join(persistentLogin("a", "")),
				"password":    r.join(persistentLogin("p", "anna")),
				"jwt":         r.join(wire.Connect{ClientID: "j", Password: &token}),
				"certificate": r.join(wire.Connect{ClientID: "c"}, testcert.Issue(r.root, pkix.Name{CommonName: "meter"}, "meter.example")),
			}
			next := *r.cfg
			c.change(&next.Access)
			next.Node.RunWithout = map[string][]string{"no JWT": {"access.jwt"}, "no certificate user": {"access.certificate_user"}}[name]
			r.cfg = &next
			r.mustReload()
			for method, client := range clients {
				if _ = client.TryWrite(wire.Pingreq()); (client.Read().Type == wire.DISCONNECT) != (method == c.closes) {
					t.Errorf("%s client: want disconnected %t", method, method == c.closes)
				}
			}
		})
	}
}

// Revoking access withholds the will, also if the client has disconnected and the will is delayed.
func TestRevocationWithholdsWill(t *testing.T) {
	for name, c := range map[string]struct {
		user   string
		revoke func(r *reviewRig, certificate tls.Certificate)
	}{
		"client ban": {"", func(r *reviewRig, _ tls.Certificate) { r.callBans("PUT", "client/device", "{}") }},
		"address ban": {"", func(r *reviewRig, _ tls.Certificate) {
			r.callBans("PUT", "address/127.0.0.2", "{}")
		}},
		"user ban":    {"anna", func(r *reviewRig, _ tls.Certificate) { r.callBans("PUT", "user/anna", "{}") }},
		"removal":     {"anna", func(r *reviewRig, _ tls.Certificate) { r.writeUsers("ben") }},
		"certificate": {"", func(r *reviewRig, c tls.Certificate) { r.revoke(r.factory, c) }},
	} {
		for _, online := range []bool{true, false} {
			t.Run(fmt.Sprint(name, ", online ", online), func(t *testing.T) {
				r := newReviewRig(t, nil)
				observer := r.join(persistentLogin("observer", "ben"))
				observer.Subscribe("wills/#", 1)
				p, certificate := persistentLogin("device", c.user), r.issue("")
				if p.Will = (&wire.Will{Topic: "wills/device", QoS: 1}); !online {
					p.Will.Props = []wire.Prop{wire.Num(wire.WillDelay, 600)}
				}
				certificates := []tls.Certificate{certificate}
				if name == "address ban" {
					r.dialer.LocalAddr, certificates = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}, nil
				}
				device := r.join(p, certificates...)
				if !online {
					device.Write(wire.Disconnect(wire.V5, byte(mqtt.DisconnectWithWill)))
					device.Closed()
				}
				c.revoke(r, certificate)
				if r.mustReload(); online {
					device.Closed()
				}
				// Ending the session makes the will due.
				if _, err := r.broker.Disconnect(t.Context(), "device", true); err != nil {
					t.Fatal(err)
				}
				observer.Publish(wire.Publish{Topic: "wills/none", QoS: 1})
				observer.Deliver("wills/none", "")
			})
		}
	}
}

// A ban with purge deletes the client's retained, queued and unacknowledged messages. They do not
// return when the ban ends or the node restarts. A ban without purge leaves them.
func TestBanWithPurge(t *testing.T) {
	for _, c := range []struct {
		ban, user string
		purge     bool
	}{{"client/intruder", "", true}, {"client/intruder", "anna", true}, {"user/anna", "anna", true}, {"user/anna", "anna", false}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			r := newReviewRig(t, nil)
			door, intruder, friend := r.join(persistentLogin("door", "ben")), r.join(persistentLogin("intruder", c.user)), r.join(persistentLogin("friend", "ben"))
			door.Subscribe("commands/#", 1)
			intruder.Publish(wire.Publish{Topic: "commands/in-flight", QoS: 1})
			door.Expect(wire.PUBLISH)
			door.Leave()
			intruder.Publish(wire.Publish{Topic: "commands/queued", QoS: 2})
			intruder.Publish(wire.Publish{Topic: "state/intruder", Payload: "open", QoS: 1, Retain: true})
			friend.Publish(wire.Publish{Topic: "commands/friend", QoS: 1})
			friend.Publish(wire.Publish{Topic: "state/friend", Payload: "shut", QoS: 1, Retain: true})

			r.callBans("PUT", c.ban, map[bool]string{false: "{}", true: `{"purge": true}`}[c.purge])
			r.callBans("DELETE", c.ban, "")
			if err := r.Stop(context.Background()); err != nil {
				t.Fatal(err)
			}
			r.Node = start(t, r.cfg.Node.DataDir, func(c *config.Config) { *c = *r.cfg })

			door = r.join(persistentLogin("door", "ben"))
			if !c.purge {
				door.Deliver("commands/in-flight", "")
				door.Deliver("commands/queued", "")
			}
			door.Deliver("commands/friend", "")
			if door.Subscribe("state/intruder", 1); !c.purge {
				door.Deliver("state/intruder", "open")
			}
			door.Subscribe("state/friend", 1)
			door.Deliver("state/friend", "shut")
		})
	}
}

// A purge is repeated at each start. It spares what the client has published since the ban ended,
// until there is another purge.
func TestPurgeSparesLaterMessages(t *testing.T) {
	for ban, user := range map[string]string{"client/device": "", "user/anna": "anna", "address/127.0.0.1": "anna"} {
		t.Run(ban, func(t *testing.T) {
			r := newReviewRig(t, nil)
			door := r.join(persistentLogin("door", "ben"))
			door.Subscribe("commands/#", 1)
			door.Leave()
			for _, name := range []string{"between", "after"} {
				r.callBans("PUT", ban, `{"purge": true}`)
				r.callBans("DELETE", ban, "")
				device := r.join(persistentLogin("device", user))
				device.Publish(wire.Publish{Topic: "commands/" + name, QoS: 1})
				device.Publish(wire.Publish{Topic: "state/" + name, Payload: "x", QoS: 1, Retain: true})
			}
			if err := r.Stop(context.Background()); err != nil {
				t.Fatal(err)
			}
			r.Node = start(t, r.cfg.Node.DataDir, func(c *config.Config) { *c = *r.cfg })

			door = r.join(persistentLogin("door", "ben"))
			door.Deliver("commands/after", "")
			door.Subscribe("state/between", 1)
			door.Subscribe("state/after", 1)
			door.Deliver("state/after", "x")
			login := persistentLogin("device", user)
			login.Will = &wire.Will{Topic: "commands/will", QoS: 1}
			r.join(login).Close()
			door.Deliver("commands/will", "")
		})
	}
}

// A flapping device is the one whose presence matters, so its automatic ban keeps its will.
func TestFlappingBanKeepsWill(t *testing.T) {
	r := newReviewRig(t, func(_ *reviewRig, c *config.Config) { c.Limits.FlappingConnects = 2 })
	observer := r.join(persistentLogin("observer", "ben"))
	observer.Subscribe("wills/#", 1)
	p := persistentLogin("device", "anna")
	p.Will = &wire.Will{Topic: "wills/device", QoS: 1, Props: []wire.Prop{wire.Num(wire.WillDelay, 600)}}
	r.join(p)
	r.sendConnect(p) // the ban can close this connection before its CONNACK
	for deadline := time.Now().Add(20 * time.Second); len(r.bans.Entries()) == 0; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the client was not banned")
		}
	}
	if _, err := r.broker.Disconnect(t.Context(), "device", true); err != nil {
		t.Fatal(err)
	}
	observer.Deliver("wills/device", "")
}

// A mistake elsewhere in the configuration does not delay a revocation, and a reload never opens
// the admin API.
func TestRefusedSettingsDoNotDelayRevocation(t *testing.T) {
	for setting, spoil := range map[string]func(c *config.Config){
		"log.level":   func(c *config.Config) { c.Log.Level = "loud" },
		"admin.token": func(c *config.Config) { c.Admin.Token = "" },
	} {
		r := newReviewRig(t, func(_ *reviewRig, c *config.Config) { c.Admin.Token = "t0ken" })
		device, next := r.join(persistentLogin("device", "anna")), *r.cfg
		r.writeUsers("ben")
		spoil(&next)
		if err := r.Reload(&next); err == nil || !strings.Contains(err.Error(), setting) {
			t.Fatalf("%s: %v", setting, err)
		}
		device.Expect(wire.DISCONNECT)
	}
}
