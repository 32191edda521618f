"""Tokens from a running identity provider: verification, and caching of its keys."""

import asyncio
import json
import time

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from gorilla.config.sections import IssuerConfig, IssuerRule
from gorilla.domain.limits import IDENTITY_CHARS_MAX, TOKEN_GRACE_MS
from gorilla.identity import keys as issuer_keys
from gorilla.identity.issuers import TrustedIssuers
from gorilla.service.access.authentication import AccessMode
from gorilla.service.access.rights import UnauthenticatedError
from gorilla.service.errors import NotServedError
from gorilla.service.time import SystemClock
from tests.support.api.access import guarded_api
from tests.support.security.issuer import HOUR_S, SigningKey, forged, running_issuer
from tests.support.service.node import Node

DEPLOY = IssuerRule(
    claims={"repository_id": "74", "environment": "production"},
    may=("lock",),
    prefixes=("deploy/shop",),
)


class OffsetClock(SystemClock):
    """The system clocks plus an offset that the test sets."""

    ahead_s = 0.0

    def monotonic(self):
        return super().monotonic() + self.ahead_s

    def wall_ms(self):
        return super().wall_ms() + round(self.ahead_s * 1_000)


def trusting(issuer, *rules, clock=None, **settings):
    config = IssuerConfig(
        **{"name": "ci", "issuer": issuer.url, "audience": "gorilla", **settings},
        rule=rules or (DEPLOY,),
    )
    return TrustedIssuers([config], clock or SystemClock())


async def refused(issuers, token):
    with pytest.raises(UnauthenticatedError) as caught:
        await issuers.verify(token)
    assert token.rpartition(".")[2] not in str(caught.value) or token.endswith(".")
    return str(caught.value)


async def test_token_can_lock_only_what_its_matching_rule_allows():
    async with running_issuer() as issuer:
        node = Node()
        issuers = trusting(issuer)
        control = node.access(AccessMode.ENFORCE, verifiers=[issuers])
        async with guarded_api(node=node, access=control) as api:
            token = issuer.token()
            taken = await api.acquire(token, "deploy%2Fshop", "job-1")
            again = await api.acquire(token, "deploy%2Fshop", "job-1")
            other = await api.acquire(token, "deploy%2Fbank", "job-1")
            caller = await api.ask(token, "GET", "/api/v1/access")

    assert (taken.status, again.status, other.status) == (200, 200, 403)
    assert caller.json["identity"] == "ci:repo:octo/shop:environment:production"
    assert issuer.asked == ["/.well-known/openid-configuration", "/keys"]


@pytest.mark.parametrize("algorithm", ["RS256", "ES256"])
async def test_tokens_are_checked_with_the_key_that_they_name(algorithm):
    async with running_issuer() as issuer:
        issuer.keys.append(SigningKey("two", algorithm))
        proved = await trusting(issuer).verify(issuer.token(issuer.keys[1]))

    assert proved.identity == "ci:repo:octo/shop:environment:production"
    assert proved.ends_wall_ms > time.time() * 1_000


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"exp": time.time() - 60}, "expired"),
        ({"nbf": time.time() + HOUR_S}, "not yet valid"),
        ({"iat": time.time() + HOUR_S}, "not yet valid"),
        ({"aud": "https://vault.example"}, "another audience"),
        ({"iss": "https://issuer.example"}, "'https://issuer.example' of the token is not trusted"),
        ({"exp": None}, '"exp"'),
        ({"sub": None}, '"sub"'),
        ({"aud": None}, '"aud"'),
        ({"iss": None}, "issuer None"),
        ({"sub": 7}, "Subject must be a string"),
        ({"sub": "root\x1fci"}, "printable"),
        ({"environment": None}, "it has no environment, repository_id = '74'"),
        ({"repository_id": "75"}, "repository_id = '75'"),
    ],
)
async def test_a_token_with_wrong_claims_is_refused_with_the_reason(changes, why):
    async with running_issuer() as issuer:
        assert why in await refused(trusting(issuer), issuer.token(**changes))


async def test_issuer_that_almost_matches_a_trusted_one_gets_a_hint():
    async with running_issuer() as issuer:
        why = await refused(trusting(issuer), issuer.token(iss=f"{issuer.url}/"))

    assert "differs only in case or a trailing /" in why


async def test_long_subject_gets_a_unique_identity_within_the_length_limit():
    async with running_issuer() as issuer:
        issuers = trusting(issuer)

        async def identity(subject):
            return (await issuers.verify(issuer.token(sub=subject))).identity

        first, again, other = [await identity("x" * 254 + end) for end in "aab"]
        imitated = await identity(first.partition(":")[2])

        assert await identity("x" * 252) == "ci:" + "x" * 252
    assert first == again
    assert first not in {other, imitated}
    assert len(first) <= IDENTITY_CHARS_MAX


async def test_a_token_that_the_issuer_did_not_sign_is_refused():
    async with running_issuer() as issuer:
        issuers, genuine = trusting(issuer), issuer.token()
        key, claims = issuer.keys[0], issuer.claims()
        public = key.private.public_key()
        pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        changed = forged({"alg": "RS256", "kid": "one"}, issuer.claims(repository_id="1"))
        tokens = {
            "signed with another key": SigningKey("one", name="another").sign(claims),
            "unsigned": forged({"alg": "none", "kid": "one"}, claims),
            "unsigned, without a key": forged({"alg": "none"}, claims),
            "signed with the public key as a secret": forged(
                {"alg": "HS256", "kid": "one"}, claims, pem
            ),
            "of an unknown key": SigningKey("other").sign(claims),
            "changed after it was signed": f"{changed}{genuine.rpartition('.')[2]}",
            "without a signature": f"{genuine.rpartition('.')[0]}.",
            "with a key of its own": SigningKey("mine").sign(
                claims, jwk=SigningKey("mine").public, jku=f"{issuer.url}/keys"
            ),
            "no JSON": "eyJ.eyJ.x",
        }

        assert (await issuers.verify(genuine)).identity
        for what, token in tokens.items():
            assert issuers.accepts(token), what
            await refused(issuers, token)


async def test_tokens_signed_with_a_symmetric_or_short_key_are_rejected():
    async with running_issuer() as issuer:
        secret = {"kty": "oct", "k": "c2VjcmV0", "kid": "secret", "alg": "HS256"}
        broken = {"kty": "RSA", "n": 7, "kid": "broken"}
        short = SigningKey("short", bits=1024)
        issuer.key_set = json.dumps({"keys": [secret, broken, short.public, 7]}).encode()
        issuers = trusting(issuer)
        token = forged({"alg": "HS256", "kid": "secret"}, issuer.claims(), b"secret")

        assert "no key 'secret'" in await refused(issuers, token)
        with pytest.warns(UserWarning, match="below"):
            weak = short.sign(issuer.claims())
        assert "below" in await refused(issuers, weak)


async def test_accepted_token_is_refused_after_it_expires():
    """A token can be sent again as long as it is valid: jobs do so with every request."""
    async with running_issuer() as issuer:
        clock = OffsetClock()
        node = Node()
        node.clock = clock
        control = node.access(AccessMode.ENFORCE, verifiers=[trusting(issuer, clock=clock)])
        async with guarded_api(node=node, access=control) as api:
            token = issuer.token(exp=int(time.time()) + 300)
            held = await api.acquire(token, "deploy%2Fshop")
            waiting = asyncio.ensure_future(api.acquire(token, "deploy%2Fshop", "later", wait=60))
            async with asyncio.timeout(5):
                while not node.replica.table.waiters:
                    await asyncio.sleep(0.01)
            clock.ahead_s = 331
            control.invalidate_expired_identities()
            ended = await waiting
            path = f"/api/v1/locks/deploy%2Fshop/{held.json['token']}"
            replayed = await api.acquire(token, "deploy%2Fshop")
            renewed = await api.ask(issuer.token(), "PUT", path, json={"timeout": 60})

    assert (held.status, ended.status, replayed.status, renewed.status) == (200, 401, 401, 200)


async def test_expired_oidc_token_can_release_its_lock_in_the_grace_period_but_not_acquire():
    async with running_issuer() as issuer:
        node = Node()
        node.clock = OffsetClock()
        control = node.access(AccessMode.ENFORCE, verifiers=[trusting(issuer)])
        async with guarded_api(node=node, access=control) as api:
            held = await api.acquire(issuer.token(), "deploy%2Fshop")
            path, now_s = f"/api/v1/locks/deploy%2Fshop/{held.json['token']}", int(time.time())
            expired = issuer.claims(exp=now_s - 60)
            others = (
                issuer.token(exp=now_s - TOKEN_GRACE_MS // 1_000 - 60),
                issuer.token(exp=-30),  # with the leeway it ends at 0, which is not "never"
                issuer.token(exp=now_s - 60, aud="another"),
                SigningKey("one", name="another").sign(expired),
            )
            refused = [(await api.ask(one, "DELETE", path)).status for one in others]
            token = issuer.keys[0].sign(expired)
            acquired = await api.acquire(token, "deploy%2Fshop")
            released = await api.ask(token, "DELETE", path)

    assert refused == [401] * 4
    assert (acquired.status, released.status) == (401, 204)


async def test_unknown_key_id_triggers_a_rate_limited_key_refresh():
    async with running_issuer() as issuer:
        clock = OffsetClock()
        issuers = trusting(issuer, clock=clock, keys=f"{issuer.url}/keys")
        await issuers.verify(issuer.token())
        wrong = SigningKey("wrong").sign(issuer.claims(iat=int(time.time()) - 9))
        for _ in range(5):
            await refused(issuers, wrong)
        assert issuer.asked == ["/keys"]

        clock.ahead_s += issuer_keys.UrlKeySource.retry_s
        issuer.keys = [SigningKey("new")]
        found = await asyncio.gather(*(issuers.verify(issuer.token()) for _ in range(5)))

        assert len(found) == 5
        assert issuer.asked == ["/keys", "/keys"]


async def test_token_with_a_new_key_gets_retry_after_while_refresh_is_rate_limited():
    async with running_issuer() as issuer:
        clock = OffsetClock()
        clock.ahead_s = -issuer_keys.UrlKeySource.retry_s
        issuers = trusting(issuer, clock=clock)
        await issuers.verify(issuer.token())
        clock.ahead_s += issuer_keys.UrlKeySource.retry_s
        await refused(issuers, SigningKey("wrong").sign(issuer.claims()))

        clock.ahead_s += 10
        issuer.keys = [SigningKey("new")]
        token = issuer.token(iat=clock.wall_ms() // 1_000)
        with pytest.raises(NotServedError, match="keys are read again in 20 s") as caught:
            await issuers.verify(token)
        clock.ahead_s += caught.value.retry_after_s
        assert (await issuers.verify(token)).identity


async def test_token_becomes_invalid_when_its_signing_key_is_retired():
    async with running_issuer() as issuer:
        old, kept = issuer.keys[0], SigningKey("kept")
        issuer.keys = [old, kept]
        clock = OffsetClock()
        issuers = trusting(issuer, clock=clock)
        control = Node().access(AccessMode.ENFORCE, verifiers=[issuers])
        issuers.set_key_retired_callback(control.invalidate_identities_for_key)
        stolen, good = issuer.token(old, exp=2**40), issuer.token(kept)
        ended, stays = await control.identify(stolen), await control.identify(good)

        issuer.keys = [kept, SigningKey("new")]
        clock.ahead_s += issuer_keys.UrlKeySource.refresh_s
        await next(iter(issuers._issuers.values())).keys.refresh()

        assert (ended.is_invalidated, stays.is_invalidated) == (True, False)
        assert await control.identify(good) is stays
        with pytest.raises(UnauthenticatedError, match="has no key 'one'"):
            await control.identify(stolen)


async def test_the_keys_stay_in_use_while_the_issuer_is_down(caplog):
    async with running_issuer() as issuer:
        clock = OffsetClock()
        issuers = trusting(issuer, clock=clock)
        stop = asyncio.Event()
        with caplog.at_level("INFO"):
            running = asyncio.ensure_future(issuers.run(stop))
            async with asyncio.timeout(5):
                while not caplog.messages:
                    await asyncio.sleep(0.01)
            issuer.is_down = True
            for _ in range(3):
                clock.ahead_s += 2 * HOUR_S
                await next(iter(issuers._issuers.values())).keys.refresh()
                assert (await issuers.verify(issuer.token())).identity
            stop.set()
            await running

    assert caplog.messages[0] == "the keys of issuer ci are here: 1"
    assert "it responds with 503); the earlier ones stay in use" in caplog.messages[1]


async def test_verification_is_unavailable_until_keys_have_been_loaded():
    async with running_issuer() as issuer:
        clock = OffsetClock()
        issuers = trusting(issuer, clock=clock)
        issuer.is_down = True
        for _ in range(3):
            with pytest.raises(NotServedError, match="it responds with 503"):
                await issuers.verify(issuer.token())
        assert len(issuer.asked) == 1

        issuer.is_down = False
        clock.ahead_s += issuer_keys.INITIAL_LOAD_RETRY_S
        assert (await issuers.verify(issuer.token())).identity


async def test_token_with_an_unknown_key_gets_a_retryable_error_while_the_issuer_is_down():
    async with running_issuer() as issuer:
        clock = OffsetClock()
        issuers = trusting(issuer, clock=clock)
        await issuers.verify(issuer.token())
        issuer.keys, issuer.is_down = [SigningKey("new")], True
        clock.ahead_s += issuer_keys.UrlKeySource.retry_s
        with pytest.raises(NotServedError, match="it responds with 503"):
            await issuers.verify(issuer.token())


async def test_a_request_does_not_wait_long_for_an_issuer_that_is_silent(monkeypatch):
    monkeypatch.setattr(issuer_keys, "KEY_LOAD_WAIT_S_MAX", 0.1)
    async with running_issuer() as issuer:
        issuer.pause_s = 1.0
        issuers = trusting(issuer, keys=f"{issuer.url}/keys")
        with pytest.raises(NotServedError, match="not yet"):
            await issuers.verify(issuer.token())
        monkeypatch.setattr(issuer_keys, "KEY_LOAD_WAIT_S_MAX", 5.0)
        assert (await issuers.verify(issuer.token())).identity
        assert issuer.asked == ["/keys"]


async def test_issuer_outage_fails_requests_only_when_access_is_enforced():
    async with running_issuer() as issuer:
        issuer.is_down = True
        for mode, status in ((AccessMode.WARN, 200), (AccessMode.ENFORCE, 503)):
            node = Node()
            access = node.access(mode, verifiers=[trusting(issuer)])
            async with guarded_api(node=node, access=access) as api:
                assert (await api.acquire(issuer.token(), "db")).status == status


async def test_concurrent_requests_with_a_new_token_share_one_identity():
    async with running_issuer() as issuer:
        control = Node().access(AccessMode.ENFORCE, verifiers=[trusting(issuer)])
        token = issuer.token()
        found = await asyncio.gather(*(control.identify(token) for _ in range(3)))

    assert found[0] is found[1] is found[2]


@pytest.mark.parametrize(
    ("content", "why"),
    [
        (b"<html>", "not JSON"),
        (b"[]", "not a JWK set"),
        (b" " * (issuer_keys.FETCHED_DOCUMENT_BYTES_MAX + 1), "more than"),
    ],
)
async def test_unusable_key_set_is_reported_with_the_reason(content, why):
    async with running_issuer() as issuer:
        issuer.key_set = content
        with pytest.raises(NotServedError, match=why):
            await trusting(issuer).verify(issuer.token())


async def test_password_in_the_key_url_never_appears_in_errors_or_logs(caplog):
    async with running_issuer() as issuer:
        url = issuer.url.replace("//", "//us:pw1@") + "/keys?key=pw2"
        issuer.is_down = True
        for address in (url, url.replace("http:", "ftp:")):
            with pytest.raises(NotServedError) as caught:
                await trusting(issuer, keys=address).verify(issuer.token())
            assert "pw" not in str(caught.value)

    assert len(caplog.messages) == 2
    assert "pw" not in caplog.text


async def test_keys_are_not_fetched_over_http_by_redirect_or_for_another_issuer():
    async with running_issuer() as issuer:
        issuer.document["jwks_uri"] = "http://keys.example/keys"
        with pytest.raises(NotServedError, match="must begin with https"):
            await trusting(issuer).verify(issuer.token())
        issuer.document["issuer"] = "https://other.example"
        with pytest.raises(NotServedError, match=r"describes the issuer 'https://other.example'"):
            await trusting(issuer).verify(issuer.token())
        with pytest.raises(NotServedError, match="it responds with 302"):
            await trusting(issuer, keys=f"{issuer.url}/moved").verify(issuer.token())


async def test_issuer_keys_are_reloaded_from_their_file(tmp_path):
    async with running_issuer() as issuer:
        clock, path = OffsetClock(), tmp_path / "keys.json"
        issuers = trusting(issuer, clock=clock, keys=str(path))
        with pytest.raises(NotServedError, match=r"keys.json can't be read: No such file"):
            await issuers.verify(issuer.token())

        for name in ("one", "two"):
            clock.ahead_s += 60
            issuer.keys = [SigningKey(name)]
            path.write_text(json.dumps({"keys": [issuer.keys[0].public]}))
            assert (await issuers.verify(issuer.token())).identity
        assert issuer.asked == []


async def test_job_gets_the_rights_of_every_matching_rule():
    rules = (
        DEPLOY,
        IssuerRule(claims={"sub": "repo:octo/*"}, may=("look",)),
        IssuerRule(claims={"repository_id": 74, "admin": True}, may=("operate",)),
        IssuerRule(claims={"groups": "ops"}, may=("break",)),
    )
    async with running_issuer() as issuer:
        issuers = trusting(issuer, *rules)

        async def rights(**changes):
            proved = await issuers.verify(issuer.token(**changes))
            return [grant.rights for grant in proved.permissions.grants]

        assert await rights() == [2, 1]
        assert await rights(environment="test") == [1]
        assert await rights(admin="true") == [2, 1, 8]
        assert await rights(groups=["dev", "ops"], environment=None) == [1, 4]


@pytest.mark.parametrize("listed", [[], [{"kty": "oct", "k": "AAAA"}]], ids=["empty", "unusable"])
async def test_an_issuer_can_withdraw_its_last_key_and_publish_another(listed):
    async with running_issuer() as issuer:
        clock, node = OffsetClock(), Node()
        issuers = trusting(issuer, clock=clock)
        control = node.access(AccessMode.ENFORCE, verifiers=[issuers])
        issuers.set_key_retired_callback(control.invalidate_identities_for_key)
        token = issuer.token()
        identity = await control.identify(token)

        issuer.key_set = json.dumps({"keys": listed}).encode()
        clock.ahead_s += 60
        await refused(issuers, issuer.token(SigningKey("unknown")))  # makes the node read the keys

        with pytest.raises(UnauthenticatedError, match="has no key"):
            await control.identify(token)
        assert not control.is_still_valid(identity, has_grace=True)
        issuer.key_set = None
        clock.ahead_s += 60
        assert (await control.identify(token)).name == identity.name


async def test_an_rsa_key_without_alg_verifies_every_rsa_algorithm_and_a_key_with_alg_only_that():
    async with running_issuer() as issuer:
        issuer.keys = [SigningKey("any", name="one"), SigningKey("one")]
        del issuer.keys[0].public["alg"]
        began_s = int(time.time())
        issuers = trusting(issuer)

        for algorithm in ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"):
            key = SigningKey("any", name="one")
            key.algorithm = algorithm
            assert (await issuers.verify(issuer.token(key))).identity.startswith("ci:")
        key.id = "one"
        # A token that is newer than the keys would be told to wait for their next reading.
        assert "has no key" in await refused(issuers, issuer.token(key, iat=began_s))
