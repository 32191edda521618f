package gorilla

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"
	"unicode"
)

// Config says how to reach a cluster. A field that is left empty comes from the environment
// variable in brackets, or else has its default.
type Config struct {
	// Endpoints are URLs of nodes or load balancers; by default http://127.0.0.1:4000.
	// (GORILLA_ENDPOINTS or GORILLA_ENDPOINT, separated by commas)
	Endpoints []string

	// Token is the access token. (GORILLA_TOKEN; GORILLA_ID_TOKEN if there is no token file)
	Token string
	// TokenFile has the token instead, and is read for each request. (GORILLA_TOKEN_FILE)
	TokenFile string

	// CAFile has the CAs to trust instead of the system's, in PEM. (GORILLA_CA_FILE)
	CAFile string
	// CertFile has a client certificate, and is read for each connection. (GORILLA_CERT_FILE)
	CertFile string
	// KeyFile has the certificate's private key, unless CertFile does. (GORILLA_KEY_FILE)
	KeyFile string

	// Name begins each generated owner name; by default HOST:PID. (GORILLA_CLIENT_NAME)
	Name string

	// CallTimeout limits all attempts of a call, apart from its wait: 15 s. (GORILLA_DEADLINE)
	CallTimeout time.Duration
	// AttemptTimeout limits one attempt, apart from its wait: 6 s. (GORILLA_ATTEMPT)
	AttemptTimeout time.Duration
	// MaxPoll limits one long poll of a wait: 45 s. Keep it below the idle timeout of any proxy.
	// (GORILLA_WAIT_SLICE)
	MaxPoll time.Duration

	// HTTPClient sends the requests. Its Timeout and CheckRedirect are ignored. If it has a
	// Transport, that must do TLS itself: CAFile, CertFile and KeyFile don't apply. Without
	// one, the client follows HTTP_PROXY, HTTPS_PROXY and NO_PROXY, as [http.ProxyFromEnvironment] does.
	HTTPClient *http.Client
	// Logger gets warnings, such as of an outage during a wait; by default slog.Default().
	Logger *slog.Logger
}

func variable(name string) string { return strings.TrimSpace(os.Getenv(name)) }

func (c *Config) hasTransport() bool { return c.HTTPClient != nil && c.HTTPClient.Transport != nil }

// complete fills in the empty fields, and validates all.
func (c *Config) complete() error {
	if c.Token != "" && c.TokenFile != "" {
		return errors.New("set either Token or TokenFile")
	}
	if c.Token == "" && c.TokenFile == "" {
		c.Token = variable("GORILLA_TOKEN")
		if c.Token == "" {
			c.TokenFile = variable("GORILLA_TOKEN_FILE")
		}
		if c.Token == "" && c.TokenFile == "" {
			c.Token = variable("GORILLA_ID_TOKEN")
		}
	}
	if c.hasTransport() && c.CAFile+c.CertFile+c.KeyFile != "" {
		return errors.New("CAFile, CertFile and KeyFile don't apply to HTTPClient.Transport: configure TLS there")
	}
	c.CAFile = cmp.Or(c.CAFile, variable("GORILLA_CA_FILE"))
	c.CertFile = cmp.Or(c.CertFile, variable("GORILLA_CERT_FILE"))
	c.KeyFile = cmp.Or(c.KeyFile, variable("GORILLA_KEY_FILE"))

	host, _ := os.Hostname()
	c.Name = cmp.Or(c.Name, variable("GORILLA_CLIENT_NAME"), fmt.Sprintf("%s:%d", host, os.Getpid()))
	return errors.Join(
		validateName("Name", c.Name),
		c.completeEndpoints(),
		completeDuration(&c.CallTimeout, "CallTimeout", "GORILLA_DEADLINE", 15*time.Second),
		completeDuration(&c.AttemptTimeout, "AttemptTimeout", "GORILLA_ATTEMPT", 6*time.Second),
		completeDuration(&c.MaxPoll, "MaxPoll", "GORILLA_WAIT_SLICE", 45*time.Second),
	)
}

func (c *Config) completeEndpoints() error {
	source, texts := "Endpoints", c.Endpoints
	if len(texts) == 0 {
		source = "GORILLA_ENDPOINTS"
		texts = []string{cmp.Or(variable(source), variable("GORILLA_ENDPOINT"), "http://127.0.0.1:4000")}
	}
	c.Endpoints = nil
	isSeparator := func(r rune) bool { return r == ',' || r == ';' || unicode.IsSpace(r) }
	for text := range strings.FieldsFuncSeq(strings.Join(texts, ","), isSeparator) {
		u, err := url.Parse(text)
		if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" ||
			u.User != nil || strings.ContainsAny(text, "?#") {
			// The text is not shown: it may have a password.
			return fmt.Errorf("%s: URL %d must be like http://127.0.0.1:4000, without user, query or fragment",
				source, len(c.Endpoints)+1)
		}
		base, _, _ := strings.Cut(text+"/", apiPath)
		c.Endpoints = append(c.Endpoints, strings.TrimRight(base, "/"))
	}
	if len(c.Endpoints) == 0 {
		return fmt.Errorf("%s: has no URL", source)
	}
	return nil
}

func completeDuration(value *time.Duration, field, name string, fallback time.Duration) error {
	if text := strings.ReplaceAll(variable(name), " ", ""); *value == 0 && text != "" {
		if strings.Trim(text, "0123456789.") == "" {
			text += "s"
		}
		if *value, _ = time.ParseDuration(text); *value <= 0 {
			return fmt.Errorf("%s: write it like 30, 90s or 1m30s", name)
		}
		field = name
	}
	*value = min(cmp.Or(*value, fallback), forever)
	return validateDuration(field, *value)
}

// validateDuration also catches a number without a unit, which counts as nanoseconds.
func validateDuration(field string, value time.Duration) error {
	if value < attemptTimeoutMin {
		return fmt.Errorf("%s: is %v, but must be at least %v", field, value, attemptTimeoutMin)
	}
	return nil
}

// newHTTPClients returns clients that follow no redirect: that could turn a POST into a GET, and
// return somebody else's hold. The second goes to a name's last address, and pools no connection.
func (c *Config) newHTTPClients(addresses *addressBook) (usual, lastAddress *http.Client, err error) {
	client := *cmp.Or(c.HTTPClient, &http.Client{})
	client.Timeout = 0
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	if client.Transport != nil {
		return &client, nil, nil
	}
	tlsConfig, err := c.newTLSConfig()
	// No HTTP/2: one silent connection would hold up all calls.
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	transport := &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         addresses.dial,
		TLSClientConfig:     tlsConfig,
		TLSHandshakeTimeout: c.AttemptTimeout,
		Protocols:           protocols,
		DisableCompression:  true,
		MaxIdleConnsPerHost: idleConnectionsMax,
		IdleConnTimeout:     30 * time.Second,
	}
	fallback, unpooled := client, transport.Clone()
	unpooled.DialContext, unpooled.DisableKeepAlives = addresses.dialLastAddress, true
	client.Transport, fallback.Transport = transport, unpooled
	return &client, &fallback, err
}

func (c *Config) newTLSConfig() (*tls.Config, error) {
	config := new(tls.Config)
	if c.CAFile != "" {
		content, err := os.ReadFile(c.CAFile)
		if err != nil {
			return nil, fmt.Errorf("CAFile: %w", err)
		}
		if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM(content) {
			return nil, fmt.Errorf("CAFile: %s has no certificate in PEM", c.CAFile)
		}
	}
	if c.CertFile == "" {
		if c.KeyFile != "" {
			return nil, errors.New("KeyFile: requires CertFile")
		}
		return config, nil
	}
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		certificate, err := tls.LoadX509KeyPair(c.CertFile, cmp.Or(c.KeyFile, c.CertFile))
		if err != nil {
			return nil, fmt.Errorf("CertFile: %w", err)
		}
		return &certificate, nil
	}
	_, err := config.GetClientCertificate(nil)
	return config, err
}

// newTokenSource returns a function that gives the current access token, or "".
func (c *Config) newTokenSource() (func() string, error) {
	if c.TokenFile == "" {
		token, err := parseToken(c.Token)
		return func() string { return token }, err
	}
	first, err := readToken(c.TokenFile)
	var latest atomic.Value
	latest.Store(first)
	return func() string {
		// While the file is being replaced, the earlier token is still valid.
		if token, err := readToken(c.TokenFile); err == nil {
			latest.Store(token)
		}
		return latest.Load().(string)
	}, err
}

func readToken(path string) (string, error) {
	content, err := os.ReadFile(path)
	if failure := new(fs.PathError); errors.As(err, &failure) {
		// The path is not shown: it may be a token by mistake.
		return "", fmt.Errorf("TokenFile: %w", failure.Err)
	}
	token, err := parseToken(string(content))
	if err == nil && token == "" {
		err = errors.New("TokenFile: the file is empty")
	}
	return token, err
}

// parseToken removes what people copy with a token.
func parseToken(text string) (string, error) {
	token := strings.TrimPrefix(strings.Trim(strings.TrimSpace(text), `"'`), "Bearer ")
	if strings.ContainsFunc(token, func(r rune) bool { return r < '!' || r > '~' }) {
		return "", errors.New("the access token must be one word in ASCII")
	}
	return token, nil
}
