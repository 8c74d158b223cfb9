package access

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"

	"github.com/MicahParks/jwkset"
)

// maxKeySetSize is the number of bytes that are read of a remote JWK Set.
const maxKeySetSize = 4 << 20

// keepUsableKeys returns a JWK Set without its unusable keys, as RFC 7517, section 5, asks, and the
// number of remaining keys. Package jwkset would discard the whole set for one such key, and would
// take any JSON object for a set that withdraws all keys.
func keepUsableKeys(text []byte, log *slog.Logger) (usable []byte, count int, err error) {
	var set struct{ Keys []json.RawMessage }
	if err := json.Unmarshal(text, &set); err != nil {
		return nil, 0, fmt.Errorf("invalid JWK Set: %w", err)
	}
	if set.Keys == nil {
		return nil, 0, errors.New(`invalid JWK Set: the field "keys" is missing`)
	}
	var kept jwkset.JWKSMarshal
	for _, raw := range set.Keys {
		var key jwkset.JWKMarshal
		err := json.Unmarshal(raw, &key)
		if err == nil {
			// Keys are selected by their ID, and some providers encode thumbprints incorrectly.
			key.X5T, key.X5TS256 = "", ""
			_, err = jwkset.NewJWKFromMarshal(key, jwkset.JWKMarshalOptions{Private: true}, jwkset.JWKValidateOptions{})
		}
		if err != nil {
			log.Warn("skipped an unusable JWT signing key", "kid", key.KID, "error", err)
			continue
		}
		kept.Keys = append(kept.Keys, key)
	}
	usable, err = json.Marshal(kept)
	return usable, len(kept.Keys), err
}

// keySetTransport applies keepUsableKeys to responses. After an error, the previous keys stay.
type keySetTransport struct{ log *slog.Logger }

func (t keySetTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := http.DefaultTransport.RoundTrip(request)
	if err != nil || response.StatusCode != http.StatusOK {
		return response, err
	}
	text, err := io.ReadAll(io.LimitReader(response.Body, maxKeySetSize))
	if err = errors.Join(err, response.Body.Close()); err == nil {
		text, _, err = keepUsableKeys(text, t.log)
	}
	if err != nil {
		return nil, err
	}
	response.Body, response.ContentLength = io.NopCloser(bytes.NewReader(text)), int64(len(text))
	return response, nil
}
