from django.urls import path

from shop import views

urlpatterns = [path("members", views.members), path("clear-cache", views.clear_cache)]
