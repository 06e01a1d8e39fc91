"""The HTTP door, which first prints each route of its router."""

from aiohttp import web

from discoagent.doors.http.__main__ import main

Runner = web.AppRunner


def telling(app, **options):
    for route in app.router.routes():
        print("route", route.method, route.resource.canonical, flush=True)
    return Runner(app, **options)


if __name__ == "__main__":
    web.AppRunner = telling
    main()
