package main

import (
	"crypto/x509/pkix"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"regexp"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/testcert"
)

// writeCertificates changes to a new directory and writes NAME.pem and NAME.key for the CAs ca and
// otherca, for server and device (both signed by ca), and for stranger (signed by otherca).
func writeCertificates(t *testing.T) {
	t.Helper()
	t.Chdir(t.TempDir())
	ca, other := testcert.NewCA("ca"), testcert.NewCA("other")
	for _, err := range []error{
		testcert.WriteFiles(ca, "ca.pem", "ca.key"),
		testcert.WriteFiles(other, "otherca.pem", "otherca.key"),
		testcert.WriteFiles(testcert.Issue(ca, pkix.Name{CommonName: "server"}, "127.0.0.1"), "server.pem", "server.key"),
		testcert.WriteFiles(testcert.Issue(ca, pkix.Name{CommonName: "device"}), "device.pem", "device.key"),
		testcert.WriteFiles(testcert.Issue(other, pkix.Name{CommonName: "stranger"}), "stranger.pem", "stranger.key"),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
}

// connectionCase is a command line and a part of its error, or "" if the command must succeed.
type connectionCase struct{ line, want string }

func runConnectionCases(t *testing.T, cases []connectionCase) {
	t.Helper()
	for _, c := range cases {
		_, err := command(t, "", words(c.line)...)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("millrace %s: %v, want %q", c.line, err, c.want)
		}
	}
}

// A command with a TLS flag never connects without TLS.
func TestTLSFlagsRequireTLS(t *testing.T) {
	writeCertificates(t)
	b := broker(t)
	address := strings.TrimPrefix(b.url, "mqtt://")
	runConnectionCases(t, []connectionCase{
		{"pub -b " + b.url + " --ca ca.pem a b", "--ca requires TLS, but the broker address uses mqtt://"},
		{"pub -b " + address + " --cert device.pem --key device.key a b", "--cert requires TLS"},
		{"pub -b ws://" + address + " --insecure a b", "use --broker wss://"},
		{"pub -b unix:///none --ca ca.pem a b", "--ca requires TLS"},
		{"pub -b mqtts://" + address + "," + b.url + " --ca ca.pem a b", "--ca requires TLS"},
		{"pub -h " + strings.Replace(address, ":", " -p ", 1) + " --insecure a b", "use --broker mqtts://"},
		{"sub -b " + b.url + " --for 1ms --server-name x a", "--server-name requires TLS"},
		{"pub -b " + b.url + " --insecure=false a b", ""},
		{"bench pairs -b " + address + " --ca ca.pem --pid 99999999", "--ca requires TLS"},
		{"status -a " + b.admin + " --admin-ca ca.pem", "--admin-ca requires TLS"},
		{"user list -a " + b.admin + " --admin-ca ca.pem", "--admin-ca requires TLS"},
	})
	t.Setenv("MILLRACE_BROKER", b.url)
	t.Setenv("MILLRACE_ADMIN_URL", b.admin)
	t.Setenv("MILLRACE_ADMIN_CA", "ca.pem")
	runConnectionCases(t, []connectionCase{
		{"pub --ca ca.pem a b", "MILLRACE_BROKER uses mqtt://"},
		{"status --admin-ca ca.pem", "use --admin https://"},
		{"status", ""}, // the variable may be set for other nodes
	})
}

func TestTLSAndProtocolErrorsSuggestFix(t *testing.T) {
	writeCertificates(t)
	b := broker(t, "listeners.tls.type=mqtts", "listeners.tls.address=127.0.0.1:0", "listeners.tls.tls.cert=server.pem",
		"listeners.tls.tls.key=server.key", "listeners.tls.tls.client_ca=ca.pem", "listeners.tls.tls.client_auth=require")
	pub := "pub a b -b mqtts://" + regexp.MustCompile(`mqtts +(127\.\S+)`).FindStringSubmatch(b.screen.await(t, "msg=ready"))[1]
	admin := strings.TrimPrefix(b.admin, "http://")
	port := strings.TrimPrefix(admin, "127.0.0.1")
	secure := httptest.NewTLSServer(http.NotFoundHandler())
	defer secure.Close()
	runConnectionCases(t, []connectionCase{
		{pub + " --ca ca.pem --cert device.pem --key device.key", ""},
		{pub, "pass the CA certificate with --ca FILE"},
		{pub + " --ca otherca.pem", "is not signed by a CA in the --ca file"},
		{pub + " --ca ca.pem", "pass one with --cert FILE and --key FILE"},
		{pub + " --ca ca.pem --cert stranger.pem --key stranger.key", "does not accept the CA that signed the --cert certificate"},
		{pub + " --cert device.pem --key stranger.key", "--cert device.pem with --key stranger.key"},
		{"pub a b -b " + admin, "does not seem to speak MQTT"},
		{"status -a https://" + admin, "use --admin http://" + admin},
		{"status -a " + secure.URL + " --admin-ca ca.pem", "is not signed by a CA in ca.pem"},
		{"status -a " + port, ""},
		{"status -a http://" + port, ""},
		{"status -a 0.0.0.0" + port, ""},
		{"queue create z --replicas 3 -a " + admin, "replication_factor is 3, but the broker has only 1 node"},
		{"queue create z --replicas 3 -a " + admin, "--replicas"},
	})
}

// If the node has no admin token, the error does not advise passing one.
func TestNoTokenAdviceWithoutAdminToken(t *testing.T) {
	b := broker(t)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.URL.Scheme, r.URL.Host, r.Host = "http", strings.TrimPrefix(b.admin, "http://"), "broker.example.com"
		(&httputil.ReverseProxy{Rewrite: func(*httputil.ProxyRequest) {}}).ServeHTTP(w, r)
	}))
	defer proxy.Close()
	got := runExpectingError(t, "status -a "+proxy.URL)
	if strings.Contains(got, "--token-file") || strings.Contains(got, "bearer") || !strings.Contains(got, "or set admin.token on the node") {
		t.Error(got)
	}
}
