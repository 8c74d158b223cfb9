package target

import (
	"path/filepath"

	"github.com/millrace-mq/millrace/test/support/testcert"
)

// setUpTLS writes a certificate for the local machine to dir. It returns the settings for two
// listeners that use it: MQTT over TLS, and MQTT over secure WebSocket.
func setUpTLS(dir string) ([]string, error) {
	cert, private := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	if err := testcert.WriteFiles(testcert.SelfSigned("127.0.0.1"), cert, private); err != nil {
		return nil, err
	}
	var settings []string
	for _, kind := range []string{"mqtts", "wss"} {
		at := "listeners." + kind + "."
		settings = append(settings, at+"type="+kind, at+"address=127.0.0.1:0", at+"tls.cert="+cert, at+"tls.key="+private)
	}
	return settings, nil
}
