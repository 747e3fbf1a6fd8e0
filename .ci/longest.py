"""Print the longest modules, classes and functions of txserf with their lines."""

import ast
from pathlib import Path

found: dict[str, list[tuple[int, str]]] = {}
for path in Path("txserf").rglob("*.py"):
    text = path.read_text()
    found.setdefault("modules", []).append((text.count("\n"), str(path)))
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)):
            kind = "classes" if isinstance(node, ast.ClassDef) else "functions"
            lines = (node.end_lineno or 0) - node.lineno + 1
            found.setdefault(kind, []).append((lines, f"{path}: {node.name}"))
for kind, sizes in found.items():
    print(
        f"{kind}:",
        *(f"{lines:6} {name}" for lines, name in sorted(sizes, reverse=True)[:5]),
        sep="\n",
    )
