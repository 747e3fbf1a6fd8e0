"""
What is built on a `Serf`.

- ``membership``: `ClusterView`, `Ring`, and what a list of members means.
- ``discovery``: `ServiceEndpoint` and `ServiceAgent`.
- ``templates``: `Template`.
- ``handlers``: `Router`.

The last three may import ``membership``, but not each other. Of the rest of txserf, this package
may import only ``_core``, ``_support``, ``constant`` and ``errors``.
"""
