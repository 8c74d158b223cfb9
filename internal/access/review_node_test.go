package access_test

import (
	"context"
	"crypto/tls"
	"crypto/x509/pkix"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func issue(r *nodetest.Rig, name string) tls.Certificate {
	return testcert.Issue(r.Factory, pkix.Name{CommonName: name})
}

// A revoked CA takes all certificates below it along, whichever part of its chain a client sends.
func TestRevokedIntermediateCA(t *testing.T) {
	for name, revoke := range map[string]func(r *nodetest.Rig){
		"the issuer":          func(r *nodetest.Rig) { r.Revoke(r.Region, r.Factory) },
		"the issuer's issuer": func(r *nodetest.Rig) { r.Revoke(r.Root, r.Region) },
	} {
		t.Run(name, func(t *testing.T) {
			r := nodetest.NewRig(t, nil)
			device := issue(r, "meter")
			connected, other := r.Join(wire.Connect{ClientID: "a"}, device), r.Join(wire.Connect{ClientID: "b"}, testcert.Issue(r.Root, pkix.Name{CommonName: "other"}))
			revoke(r)
			r.MustReload()
			for _, next := range []tls.Certificate{r.Factory, r.Region, r.Root} {
				if _, code := r.Connect(wire.Connect{ClientID: "c"}, device); code != mqtt.NotAuthorized {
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
		r := nodetest.NewRig(t, func(r *nodetest.Rig, c *config.Config) {
			c.Access.Users = r.Write("dynamic-security.json", `{"clients": [{"username": "meter"}, {"username": "valve"}]}`)
		})
		meter, valve := r.Join(wire.Connect{ClientID: "m"}, issue(r, "meter")), r.Join(wire.Connect{ClientID: "v"}, issue(r, "valve"))
		r.Write("dynamic-security.json", `{"clients": [{"username": "meter", `+restriction+`}, {"username": "valve", "clientid": "v"}]}`)
		r.MustReload()
		if _, code := r.Connect(wire.Connect{ClientID: "m"}, issue(r, "meter")); code != mqtt.NotAuthorized {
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
			r := nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) { c.Access.JWT.Secret, c.Access.JWT.Audience = secret, "any" })
			clients := map[string]*wire.Conn{
				"anonymous":   r.Join(nodetest.PersistentLogin("a", "")),
				"password":    r.Join(nodetest.PersistentLogin("p", "anna")),
				"jwt":         r.Join(wire.Connect{ClientID: "j", Password: &token}),
				"certificate": r.Join(wire.Connect{ClientID: "c"}, testcert.Issue(r.Root, pkix.Name{CommonName: "meter"}, "meter.example")),
			}
			next := *r.Settings
			c.change(&next.Access)
			next.Node.RunWithout = map[string][]string{"no JWT": {"access.jwt"}, "no certificate user": {"access.certificate_user"}}[name]
			r.Settings = &next
			r.MustReload()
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
		revoke func(r *nodetest.Rig, certificate tls.Certificate)
	}{
		"client ban": {"", func(r *nodetest.Rig, _ tls.Certificate) { r.CallBans("PUT", "client/device", "{}") }},
		"address ban": {"", func(r *nodetest.Rig, _ tls.Certificate) {
			r.CallBans("PUT", "address/127.0.0.2", "{}")
		}},
		"user ban":    {"anna", func(r *nodetest.Rig, _ tls.Certificate) { r.CallBans("PUT", "user/anna", "{}") }},
		"removal":     {"anna", func(r *nodetest.Rig, _ tls.Certificate) { r.WriteUsers("ben") }},
		"certificate": {"", func(r *nodetest.Rig, c tls.Certificate) { r.Revoke(r.Factory, c) }},
	} {
		for _, online := range []bool{true, false} {
			t.Run(fmt.Sprint(name, ", online ", online), func(t *testing.T) {
				r := nodetest.NewRig(t, nil)
				observer := r.Join(nodetest.PersistentLogin("observer", "ben"))
				observer.Subscribe("wills/#", 1)
				p, certificate := nodetest.PersistentLogin("device", c.user), issue(r, "")
				if p.Will = (&wire.Will{Topic: "wills/device", QoS: 1}); !online {
					p.Will.Props = []wire.Prop{wire.Num(wire.WillDelay, 600)}
				}
				certificates := []tls.Certificate{certificate}
				if name == "address ban" {
					r.Dialer.LocalAddr, certificates = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}, nil
				}
				device := r.Join(p, certificates...)
				if !online {
					device.Write(wire.Disconnect(wire.V5, byte(mqtt.DisconnectWithWill)))
					device.Closed()
				}
				c.revoke(r, certificate)
				if r.MustReload(); online {
					device.Closed()
				}
				// Ending the session makes the will due.
				if _, err := r.Internals().Broker.Disconnect(t.Context(), "device", true); err != nil {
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
			r := nodetest.NewRig(t, nil)
			door, intruder, friend := r.Join(nodetest.PersistentLogin("door", "ben")), r.Join(nodetest.PersistentLogin("intruder", c.user)), r.Join(nodetest.PersistentLogin("friend", "ben"))
			door.Subscribe("commands/#", 1)
			intruder.Publish(wire.Publish{Topic: "commands/in-flight", QoS: 1})
			door.Expect(wire.PUBLISH)
			door.Leave()
			intruder.Publish(wire.Publish{Topic: "commands/queued", QoS: 2})
			intruder.Publish(wire.Publish{Topic: "state/intruder", Payload: "open", QoS: 1, Retain: true})
			friend.Publish(wire.Publish{Topic: "commands/friend", QoS: 1})
			friend.Publish(wire.Publish{Topic: "state/friend", Payload: "shut", QoS: 1, Retain: true})

			r.CallBans("PUT", c.ban, map[bool]string{false: "{}", true: `{"purge": true}`}[c.purge])
			r.CallBans("DELETE", c.ban, "")
			if err := r.Stop(context.Background()); err != nil {
				t.Fatal(err)
			}
			r.Node = nodetest.Start(t, r.Settings.Node.DataDir, func(c *config.Config) { *c = *r.Settings })

			door = r.Join(nodetest.PersistentLogin("door", "ben"))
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
			r := nodetest.NewRig(t, nil)
			door := r.Join(nodetest.PersistentLogin("door", "ben"))
			door.Subscribe("commands/#", 1)
			door.Leave()
			for _, name := range []string{"between", "after"} {
				r.CallBans("PUT", ban, `{"purge": true}`)
				r.CallBans("DELETE", ban, "")
				device := r.Join(nodetest.PersistentLogin("device", user))
				device.Publish(wire.Publish{Topic: "commands/" + name, QoS: 1})
				device.Publish(wire.Publish{Topic: "state/" + name, Payload: "x", QoS: 1, Retain: true})
			}
			if err := r.Stop(context.Background()); err != nil {
				t.Fatal(err)
			}
			r.Node = nodetest.Start(t, r.Settings.Node.DataDir, func(c *config.Config) { *c = *r.Settings })

			door = r.Join(nodetest.PersistentLogin("door", "ben"))
			door.Deliver("commands/after", "")
			door.Subscribe("state/between", 1)
			door.Subscribe("state/after", 1)
			door.Deliver("state/after", "x")
			login := nodetest.PersistentLogin("device", user)
			login.Will = &wire.Will{Topic: "commands/will", QoS: 1}
			r.Join(login).Close()
			door.Deliver("commands/will", "")
		})
	}
}

// A flapping device is the one whose presence matters, so its automatic ban keeps its will.
func TestFlappingBanKeepsWill(t *testing.T) {
	r := nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) { c.Limits.FlappingConnects = 2 })
	observer := r.Join(nodetest.PersistentLogin("observer", "ben"))
	observer.Subscribe("wills/#", 1)
	p := nodetest.PersistentLogin("device", "anna")
	p.Will = &wire.Will{Topic: "wills/device", QoS: 1, Props: []wire.Prop{wire.Num(wire.WillDelay, 600)}}
	r.Join(p)
	r.SendConnect(p) // the ban can close this connection before its CONNACK
	for deadline := time.Now().Add(20 * time.Second); len(r.Internals().Bans.Entries()) == 0; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the client was not banned")
		}
	}
	if _, err := r.Internals().Broker.Disconnect(t.Context(), "device", true); err != nil {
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
		r := nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) { c.Admin.Token = "t0ken" })
		device, next := r.Join(nodetest.PersistentLogin("device", "anna")), *r.Settings
		r.WriteUsers("ben")
		spoil(&next)
		if err := r.Reload(&next); err == nil || !strings.Contains(err.Error(), setting) {
			t.Fatalf("%s: %v", setting, err)
		}
		device.Expect(wire.DISCONNECT)
	}
}
