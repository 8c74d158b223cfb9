package nodetest

import (
	"crypto/tls"
	"crypto/x509/pkix"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Rig is a node with a TLS listener, a CRL and users, which also accepts anonymous clients.
// Its CA file has a root, the root's intermediate CA "region", and the region's CA "factory".
type Rig struct {
	*node.Node
	T                     *testing.T
	Dir                   string
	Settings              *config.Config
	Root, Region, Factory tls.Certificate
	Dialer                net.Dialer
}

func NewRig(t *testing.T, change func(r *Rig, c *config.Config)) *Rig {
	r := &Rig{T: t, Dir: t.TempDir(), Root: testcert.NewCA("root")}
	r.Region = testcert.IssueCA(r.Root, "region")
	r.Factory = testcert.IssueCA(r.Region, "factory")
	files := config.TLS{Cert: filepath.Join(r.Dir, "cert.pem"), Key: filepath.Join(r.Dir, "key.pem"), ClientAuth: config.ClientAuthOptional}
	files.ClientCA = r.Write("ca.pem", string(testcert.PEM(r.Factory))+string(testcert.PEM(r.Region))+string(testcert.PEM(r.Root)))
	if err := testcert.WriteFiles(testcert.Issue(r.Root, pkix.Name{}, "localhost"), files.Cert, files.Key); err != nil {
		t.Fatal(err)
	}
	r.Node = Start(t, filepath.Join(r.Dir, "data"), func(c *config.Config) {
		c.Listeners["tls"] = config.Listener{Type: "mqtts", Address: "127.0.0.1:0", TLS: files}
		c.Admin.Address, c.Access.Anonymous, c.Access.CertificateUser = "127.0.0.1:0", "true", "common_name"
		c.Access.CRL, c.Access.Users = r.Revoke(r.Root), r.WriteUsers("anna", "ben")
		if r.Settings = c; change != nil {
			change(r, c)
		}
	})
	return r
}

func (r *Rig) Write(name, text string) (path string) {
	path = filepath.Join(r.Dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		r.T.Fatal(err)
	}
	return path
}

// WriteUsers writes a password file in which each password is the user's name.
func (r *Rig) WriteUsers(names ...string) (path string) {
	var text strings.Builder
	for _, name := range names {
		fmt.Fprintf(&text, "%s:%s\n", name, users.HashSecret([]byte(name)))
	}
	return r.Write("users", text.String())
}

func (r *Rig) Revoke(ca tls.Certificate, revoked ...tls.Certificate) (path string) {
	return r.Write("crl.pem", string(testcert.RevocationList(ca, revoked...)))
}

func (r *Rig) MustReload() {
	r.T.Helper()
	if err := r.Reload(r.Settings); err != nil {
		r.T.Fatal(err)
	}
}

// CallBans sends a request for the ban with the path KIND/VALUE.
func (r *Rig) CallBans(method, path, body string) {
	r.T.Helper()
	request, _ := http.NewRequest(method, "http://"+r.AdminAddr().String()+"/api/v1/bans/"+path, strings.NewReader(body))
	request.Header.Set("Content-Type", "application/json")
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil || response.Body.Close() != nil || response.StatusCode >= 300 {
		r.T.Fatalf("%s %s: %v, %v", method, path, response, err)
	}
}

// Connect sends a CONNECT over TLS and returns the connection with the code of its CONNACK.
func (r *Rig) Connect(p wire.Connect, certificates ...tls.Certificate) (*wire.Conn, mqtt.ReasonCode) {
	r.T.Helper()
	c := r.SendConnect(p, certificates...)
	return c, mqtt.ReasonCode(c.Expect(wire.CONNACK).Code)
}

func (r *Rig) SendConnect(p wire.Connect, certificates ...tls.Certificate) *wire.Conn {
	r.T.Helper()
	socket, err := tls.DialWithDialer(&r.Dialer, "tcp", r.Addr("tls").String(), &tls.Config{RootCAs: testcert.Pool(r.Root), ServerName: "localhost", Certificates: certificates})
	if err != nil {
		r.T.Fatal(err)
	}
	c := wire.New(r.T, socket, wire.V5, p.ClientID)
	p.Version = wire.V5
	c.Write(p.Bytes())
	return c
}

func (r *Rig) Join(p wire.Connect, certificates ...tls.Certificate) *wire.Conn {
	r.T.Helper()
	c, code := r.Connect(p, certificates...)
	if code != mqtt.Success {
		r.T.Fatalf("%s is refused: %v", p.ClientID, code)
	}
	return c
}

// PersistentLogin returns the CONNECT of a persistent session. user is "" for an anonymous client.
func PersistentLogin(id, user string) wire.Connect {
	p := wire.Connect{ClientID: id, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 600)}}
	if user != "" {
		p.Username, p.Password = &user, &user
	}
	return p
}

// NewRigWithoutRules returns a node that has users, and all features that the default rules cover.
func NewRigWithoutRules(t *testing.T) *Rig {
	return NewRig(t, func(_ *Rig, c *config.Config) {
		c.Presence.Enabled, c.History.Enabled, c.Limits.RefusalDelay = true, true, 0
	})
}

// PutUser creates or changes a user whose password is its name.
func (r *Rig) PutUser(name, fields string) {
	r.T.Helper()
	r.ExpectStatus("", fmt.Sprintf(`PUT users/%s {"password": %[1]q, %s}`, name, fields), http.StatusOK)
}

// NewTenantRig returns a node with anna in the tenant a, ben in the tenant b, and ops in all.
func NewTenantRig(t *testing.T, change func(*config.Config)) *Rig {
	r := NewRig(t, func(r *Rig, c *config.Config) {
		r.Write("users", "")
		if c.Limits.RefusalDelay = 0; change != nil {
			change(c)
		}
	})
	csv := fmt.Sprintf("username,password_hash,groups,superuser,tenant\nanna,%s,,false,a\nben,%s,millrace-admin,true,b\nops,%s,millrace-events,false,*\n",
		users.HashSecret([]byte("anna")), users.HashSecret([]byte("ben")), users.HashSecret([]byte("ops")))
	request, _ := http.NewRequest(http.MethodPost, "http://"+r.AdminAddr().String()+"/api/v1/user-import", strings.NewReader(csv))
	if request.Header.Set("Content-Type", "text/csv"); r.Settings.Admin.Token != "" {
		request.Header.Set("Authorization", "Bearer "+string(r.Settings.Admin.Token))
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if text, _ := io.ReadAll(response.Body); response.StatusCode != http.StatusOK {
		t.Fatalf("the import fails: %s", text)
	}
	return r
}

// Request sends "METHOD PATH [BODY]" to the admin API. token may be empty.
func (r *Rig) Request(token, line string) (status int, body string) {
	r.T.Helper()
	words := strings.SplitN(line+" ", " ", 3)
	if words[1][0] != '/' {
		words[1] = "/api/v1/" + words[1]
	}
	request, _ := http.NewRequest(words[0], "http://"+r.AdminAddr().String()+words[1], strings.NewReader(strings.TrimSpace(words[2])))
	if request.Close = true; token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		r.T.Fatal(err)
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(text)
}

func TryPublish(c *wire.Conn, topic string) mqtt.ReasonCode {
	c.Write(wire.Publish{Topic: topic, QoS: 1, ID: c.ID()}.Bytes(wire.V5))
	return mqtt.ReasonCode(c.Await(wire.PUBACK).Code)
}

func TrySubscribe(c *wire.Conn, filter string) mqtt.ReasonCode {
	c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: filter, Options: 1}}))
	return mqtt.ReasonCode(c.Await(wire.SUBACK).Codes[0])
}

func (r *Rig) AwaitResponse(line, want string) {
	r.T.Helper()
	var body string
	for range 1000 {
		_, body = r.Request("", line)
		if strings.Contains(body, want) {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	r.T.Errorf("%s: got %s, want %s", line, body, want)
}

func DecodeResponse[T any](r *Rig, token, line string) (out T) {
	r.T.Helper()
	if err := json.Unmarshal([]byte(r.ExpectStatus(token, line, http.StatusOK)), &out); err != nil {
		r.T.Error(err)
	}
	return out
}

// JoinDevice connects a persistent client as the given user, and subscribes to commands/ID.
func (r *Rig) JoinDevice(user, id string) *wire.Conn {
	r.T.Helper()
	c := r.Join(wire.Connect{ClientID: id, Username: &user, Password: &user, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}})
	c.Subscribe("commands/"+id, 2)
	return c
}

// ExpectText sends a request, and checks the status and parts of the response.
func (r *Rig) ExpectText(token, line string, status int, parts ...string) {
	r.T.Helper()
	body := r.ExpectStatus(token, line, status)
	for _, part := range parts {
		if !strings.Contains(body, part) {
			r.T.Errorf("%s: no %q in %s", line, part, body)
		}
	}
}

func (r *Rig) ExpectStatus(token, line string, want int) (body string) {
	r.T.Helper()
	status, body := r.Request(token, line)
	if status != want && (want != http.StatusOK || status/100 != 2) {
		r.T.Fatalf("%s: status %d, want %d: %s", line, status, want, body)
	}
	return body
}

func (r *Rig) RequestToken(line string) string {
	r.T.Helper()
	var response struct{ Token string }
	_ = json.Unmarshal([]byte(r.ExpectStatus("", line, http.StatusOK)), &response)
	return response.Token
}
