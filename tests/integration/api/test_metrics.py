"""Metrics of requests: by route, with a bounded number of series."""

from prometheus_client import CollectorRegistry

from tests.support.api.server import running_api


async def test_requests_are_counted_by_route_and_never_by_path() -> None:
    registry = CollectorRegistry()
    async with running_api(registry=registry) as api:
        for number in range(3):
            await api.ask("POST", f"/api/v1/locks/{number}", json={"owner": "anna", "timeout": 30})
            await api.ask("GET", f"/nope/{number}")
        exposed = (await api.ask("GET", "/metrics")).content.decode()

    labels = {"route": "/api/v1/locks/{resource}", "method": "POST", "status": "200"}
    assert registry.get_sample_value("gorilla_http_requests_total", labels) == 3
    latency = registry.get_sample_value(
        "gorilla_http_request_seconds_bucket", {**labels, "le": "+Inf"}
    )
    assert latency == 3
    unknown = {"route": "unknown", "method": "GET", "status": "404"}
    assert registry.get_sample_value("gorilla_http_requests_total", unknown) == 3
    assert 'route="/api/v1/locks/{resource}"' in exposed
    assert "nope" not in exposed
