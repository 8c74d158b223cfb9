#!/usr/bin/env bash
# github.com/MicahParks/keyfunc/v3 v3.9.2: while the JWK Set server returns 502, a token whose key has not
# been fetched yet fails with jwkset.ErrKeyNotFound, the same error as for a key that does not exist. The
# failed fetch is reported only to RefreshErrorHandler.
#
# A server that treats this error as a permanent authentication failure refuses every device whose token was
# signed after a key rotation, for as long as the JWK Set server is down.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >want <<'EOF'
the key does not exist: ErrKeyNotFound true
the server answers 502: ErrKeyNotFound true
EOF
cat >main.go <<'EOF'
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"sync/atomic"

	"github.com/MicahParks/jwkset"
	"github.com/MicahParks/keyfunc/v3"
	"github.com/golang-jwt/jwt/v5"
)

func main() {
	for _, down := range []bool{false, true} {
		var failing atomic.Bool
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if failing.Load() {
				w.WriteHeader(http.StatusBadGateway)
				return
			}
			fmt.Fprint(w, `{"keys":[]}`)
		}))
		ctx, cancel := context.WithCancel(context.Background())
		keys, err := keyfunc.NewDefaultCtx(ctx, []string{server.URL}) // fetches the set again when a key is unknown
		if err != nil {
			log.Fatal(err)
		}
		failing.Store(down)
		token := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"sub": "device"})
		token.Header["kid"] = "new"
		text, err := token.SignedString([]byte("secret"))
		if err != nil {
			log.Fatal(err)
		}
		_, err = jwt.Parse(text, keys.Keyfunc)
		when := map[bool]string{false: "the key does not exist", true: "the server answers 502"}[down]
		fmt.Printf("%s: ErrKeyNotFound %v\n", when, errors.Is(err, jwkset.ErrKeyNotFound))
		cancel()
		server.Close()
	}
}
EOF
go mod init show >/dev/null 2>&1
go get github.com/MicahParks/keyfunc/v3@v3.9.2 github.com/MicahParks/jwkset@v0.11.4 >/dev/null 2>&1
go mod tidy >/dev/null 2>&1
go run . 2>/dev/null | tee got
diff want got && echo 'as described'
